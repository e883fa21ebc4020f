// Package token verifies clients' JSON Web Tokens (RFC 7519): their signature, issuer, audience and
// validity period. It fetches, caches and rotates keys, and caches valid tokens until they expire.
//
//	Verify ─► cached? ─► parse ─► keys (static | fetched) ─► signature ─► claims ─► cache
//
// May import only gateway/cache, the standard library and go-jose.
package token

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/holdfast/holdfast/internal/gateway/cache"
)

// Config configures a Verifier. Issuer, Keys and Algorithms are required.
type Config struct {
	Issuer     string
	Audience   []string // a token must match one; empty accepts any
	Algorithms []string // allowed signature algorithms; the token's own header is not trusted
	Leeway     time.Duration
	Claims     []Claim
	Session    string // claim that identifies the session, or ""
	Keys       Keys
	Now        func() time.Time // time.Now
}

// Claim maps the token claim Name to a request header. Name may refer to a nested claim, as in
// "realm_access.roles".
type Claim struct{ Name, Header string }

// Field is a header field set from a token.
type Field struct{ Name, Value string }

// Identity is the content of a valid token.
type Identity struct {
	Fields  []Field // for the claims that are present, in the order of Config.Claims
	Session string  // value of the Config.Session claim, or ""
	expires time.Time
	keys    uint64 // generation of the keys it was verified with
}

func (id *Identity) size() int {
	n := len(id.Session)
	for _, f := range id.Fields {
		n += len(f.Value)
	}
	return n
}

// Verification errors. ErrUnavailable says nothing about the token: the keys could not be fetched.
var (
	ErrInvalid     = errors.New("the token is not valid")
	ErrUnavailable = errors.New("the issuer's keys are unavailable")
)

const (
	// maxSize bounds the length of a token.
	maxSize = 8 << 10
	// cacheBytes limits the cache of valid tokens.
	cacheBytes = 16 << 20
)

// Verifier verifies tokens. Safe for concurrent use.
type Verifier struct {
	cfg   Config
	algs  []jose.SignatureAlgorithm
	known *cache.Cache[*Identity]
}

// New returns a Verifier. Unknown algorithms, including "none", are an error.
func New(cfg Config) (*Verifier, error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Issuer == "" || cfg.Keys == nil || len(cfg.Algorithms) == 0 {
		return nil, errors.New("a token verifier needs an issuer, keys and algorithms")
	}
	v := &Verifier{cfg: cfg, known: cache.New[*Identity](cacheBytes)}
	for _, name := range cfg.Algorithms {
		if !slices.Contains(Algorithms, name) && !slices.Contains(SecretAlgorithms, name) {
			return nil, fmt.Errorf("%q is not a supported token signing algorithm", name)
		}
		v.algs = append(v.algs, jose.SignatureAlgorithm(name))
	}
	return v, nil
}

// Known returns token's identity if it is cached and still valid, or nil. It never allocates or
// blocks.
func (v *Verifier) Known(token string) *Identity {
	id, ok := v.known.Get(token)
	if !ok || !v.cfg.Now().Before(id.expires) || id.keys != v.cfg.Keys.Generation() {
		return nil
	}
	return id
}

// Verify returns token's identity. Errors wrap ErrInvalid or ErrUnavailable. It may wait for keys
// until ctx is done.
func (v *Verifier) Verify(ctx context.Context, token string) (*Identity, error) {
	if id := v.Known(token); id != nil {
		return id, nil
	}
	if len(token) > maxSize {
		return nil, fmt.Errorf("%w: it is too long", ErrInvalid)
	}
	signed, err := jwt.ParseSigned(token, v.algs)
	if err != nil {
		return nil, fmt.Errorf("%w: it is not signed with an accepted algorithm", ErrInvalid)
	}
	if len(signed.Headers) != 1 {
		return nil, fmt.Errorf("%w: it must have exactly one signature", ErrInvalid)
	}
	head := signed.Headers[0]
	keys, generation, err := v.cfg.Keys.Find(ctx, head.KeyID)
	if err != nil {
		return nil, err
	}
	payload, err := open(signed, keys, head.Algorithm)
	if err != nil {
		return nil, err
	}
	id, err := v.read(payload)
	if err != nil {
		return nil, err
	}
	id.keys = generation
	v.known.Put(token, id, id.size())
	return id, nil
}

// maxTries limits how many keys are tried for a token without a key ID.
const maxTries = 8

// open verifies the signature and returns the claims. It tries only the keys that fit alg.
func open(signed *jwt.JSONWebToken, keys []jose.JSONWebKey, alg string) (map[string]any, error) {
	tries := 0
	for i := range keys {
		if !fits(&keys[i], alg) {
			continue
		}
		if tries++; tries > maxTries {
			break
		}
		var payload map[string]any
		if err := signed.Claims(keys[i].Key, &payload); err == nil {
			return payload, nil
		}
	}
	if tries == 0 {
		return nil, fmt.Errorf("%w: none of the issuer's keys matches it", ErrInvalid)
	}
	return nil, fmt.Errorf("%w: its signature is wrong", ErrInvalid)
}

// read validates the claims of a token whose signature has been verified.
func (v *Verifier) read(payload map[string]any) (*Identity, error) {
	claims, err := registered(payload)
	if err != nil {
		return nil, err
	}
	want := jwt.Expected{Issuer: v.cfg.Issuer, AnyAudience: v.cfg.Audience, Time: v.cfg.Now()}
	switch err := claims.ValidateWithLeeway(want, v.cfg.Leeway); {
	case claims.Expiry == nil:
		return nil, fmt.Errorf("%w: it has no expiration time", ErrInvalid)
	case err != nil:
		return nil, fmt.Errorf("%w: %s", ErrInvalid, reason(err))
	}
	id := &Identity{expires: claims.Expiry.Time().Add(v.cfg.Leeway)}
	for _, c := range v.cfg.Claims {
		value, ok, err := text(payload, c.Name)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
		}
		if ok {
			id.Fields = append(id.Fields, Field{c.Header, value})
		}
	}
	if name, ok := find(payload, v.cfg.Session); ok && name != nil {
		id.Session = fmt.Sprint(name)
	}
	return id, nil
}

func reason(err error) string {
	switch {
	case errors.Is(err, jwt.ErrInvalidIssuer):
		return "it has the wrong issuer"
	case errors.Is(err, jwt.ErrInvalidAudience):
		return "it has the wrong audience"
	case errors.Is(err, jwt.ErrExpired):
		return "it has expired"
	case errors.Is(err, jwt.ErrNotValidYet), errors.Is(err, jwt.ErrIssuedInTheFuture):
		return "it is not valid yet"
	}
	return strings.TrimPrefix(err.Error(), "go-jose/go-jose/jwt: ")
}
