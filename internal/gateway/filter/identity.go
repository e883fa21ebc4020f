package filter

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/token"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// identity admits requests that have a valid token or API key.
type identity struct {
	realm  string
	tokens *bearer  // nil: none
	keys   *apiKeys // nil: none
	fills  []string // header fields that only the gateway sets
}

// userHeader passes the name of the user or API key to the replica.
const userHeader = "X-Forwarded-User"

func identify(r *holdfast.Route, opt Options) (step, error) {
	if r.Auth == nil || r.Auth.JWT == nil && r.Auth.APIKeys == nil {
		return nil, nil
	}
	id := &identity{realm: r.Host}
	var err error
	if r.Auth.JWT != nil {
		if id.tokens, err = newBearer(r.Auth.JWT, opt); err != nil {
			return nil, err
		}
		for _, c := range r.Auth.JWT.Claims {
			id.fills = append(id.fills, c.Header)
		}
	}
	if r.Auth.APIKeys != nil {
		if id.keys, err = newAPIKeys(r.Auth.APIKeys, opt); err != nil {
			return nil, err
		}
		id.fills = append(id.fills, userHeader)
	}
	return id, nil
}

func (id *identity) admit(ctx context.Context, r *message.Request) *Response {
	DropFields(r.Header, id.fills)
	var fields []token.Field
	var err error
	switch {
	case id.keys != nil && id.keys.given(r):
		fields, err = id.keys.check(r)
	case id.tokens != nil:
		fields, err = id.tokens.check(ctx, r)
	default:
		err = errNoCredentials
	}
	if err != nil {
		return id.refuse(err)
	}
	for _, f := range fields {
		r.Header.Set(f.Name, f.Value)
	}
	return nil
}

// waits implements slow: an uncached token must be verified, which may require fetching keys.
func (id *identity) waits(r *message.Request) bool {
	if id.tokens == nil || id.keys != nil && id.keys.given(r) {
		return false
	}
	text, err := id.tokens.find(r)
	return err == nil && id.tokens.Known(text) == nil
}

// Authentication errors, in addition to those of package token.
var (
	errNoCredentials = errors.New("a token or API key is required")
	errKey           = errors.New("unknown API key")
	errTwice         = errors.New("there is more than one token")
)

// refuse returns the error response specified by RFC 6750 §3.
func (id *identity) refuse(err error) *Response {
	if errors.Is(err, token.ErrUnavailable) {
		return unavailable("tokens cannot be verified now")
	}
	status, challenge := http.StatusUnauthorized, `Bearer realm="`+quotable(id.realm)+`"`
	switch {
	case errors.Is(err, errTwice):
		status = http.StatusBadRequest
		challenge += `, error="invalid_request"`
	case !errors.Is(err, errNoCredentials) && !errors.Is(err, errKey):
		challenge += `, error="invalid_token", error_description="` + quotable(err.Error()) + `"`
	}
	return Plain(status, err.Error(), message.Field{Name: "WWW-Authenticate", Value: challenge})
}

// quotable removes the characters that are unsafe in a quoted string.
func quotable(text string) string {
	return strings.Map(func(c rune) rune {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return -1
		}
		return c
	}, text)
}

// apiKeys maps key digests to names.
type apiKeys struct {
	header string
	names  map[[sha256.Size]byte]string
}

func newAPIKeys(a *holdfast.APIKeyAuth, opt Options) (*apiKeys, error) {
	data, ok := opt.File(a.Keys)
	if !ok {
		return nil, fmt.Errorf("the content of %s is missing", a.Keys.Name)
	}
	names, err := parseKeys(data)
	if err != nil {
		return nil, err
	}
	return &apiKeys{header: a.Header, names: names}, nil
}

// parseKeys reads lines of "name:{SHA256}digest".
func parseKeys(data []byte) (map[[sha256.Size]byte]string, error) {
	users, err := ParseUsers(data)
	if err != nil {
		return nil, err
	}
	out := make(map[[sha256.Size]byte]string, len(users))
	for name, hash := range users {
		digest, ok := shaDigest(hash)
		if !ok {
			return nil, fmt.Errorf("the key of %s must be {SHA256} followed by a hex digest: API keys are long, random and checked on every request", name)
		}
		out[digest] = name
	}
	return out, nil
}

func (k *apiKeys) given(r *message.Request) bool { return len(r.Header.Values(k.header)) > 0 }

// check verifies the request's key and returns a header field with its name. It removes the key
// from the request.
func (k *apiKeys) check(r *message.Request) ([]token.Field, error) {
	values := r.Header.Values(k.header)
	if len(values) != 1 {
		return nil, errTwice
	}
	name, ok := k.names[sha256.Sum256([]byte(values[0]))]
	if !ok {
		return nil, errKey
	}
	r.Header.Del(k.header)
	return []token.Field{{Name: userHeader, Value: name}}, nil
}
