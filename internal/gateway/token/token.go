// Package token verifies the JSON Web Tokens (RFC 7519) that clients bring: whether an issuer signed them with a key of
// its own, whether they are for us and good now, and what they say. Keys are fetched, kept and rotated here; tokens that
// were found good are remembered until they expire.
//
//	Verify ─► remembered? ─► parse ─► keys (static | fetched) ─► signature ─► claims ─► remember
//
// May import only gateway/recent, the standard library and go-jose.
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

// Config of a Verifier. Issuer, Keys and Algorithms must be set.
type Config struct {
	Issuer     string
	Audience   []string // a token is for one of them; none: for anybody
	Algorithms []string // of the signature; what a token says of itself is not trusted
	Leeway     time.Duration
	Claims     []Claim
	Session    string // claim that names its bearer's session; "": none
	Keys       Keys
	Now        func() time.Time // time.Now
}

// Claim has what a token says in Name passed on as a header field. Name may lead into objects: "realm_access.roles".
type Claim struct{ Name, Header string }

// Field is a header field that a token fills.
type Field struct{ Name, Value string }

// Identity is what a good token says.
type Identity struct {
	Fields  []Field // of the claims that it has, in the order of Config.Claims
	Session string  // what it says in Config.Session; "": nothing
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

// Why a token is not taken. Unavailable says nothing of the token: its keys could not be had.
var (
	ErrInvalid     = errors.New("the token is not valid")
	ErrUnavailable = errors.New("the issuer's keys cannot be had")
)

const (
	// maxSize bounds the length of a token.
	maxSize = 8 << 10
	// knownBytes bounds what is remembered of good ones.
	knownBytes = 16 << 20
)

// Verifier says which tokens are good. Safe for concurrent use.
type Verifier struct {
	cfg   Config
	algs  []jose.SignatureAlgorithm
	known *cache.Cache[*Identity]
}

// New returns a Verifier. Algorithms that it does not know, "none" among them, are an error.
func New(cfg Config) (*Verifier, error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Issuer == "" || cfg.Keys == nil || len(cfg.Algorithms) == 0 {
		return nil, errors.New("a verifier of tokens needs an issuer, keys and algorithms")
	}
	v := &Verifier{cfg: cfg, known: cache.New[*Identity](knownBytes)}
	for _, name := range cfg.Algorithms {
		if !slices.Contains(Algorithms, name) && !slices.Contains(SecretAlgorithms, name) {
			return nil, fmt.Errorf("%q is no algorithm to sign tokens with", name)
		}
		v.algs = append(v.algs, jose.SignatureAlgorithm(name))
	}
	return v, nil
}

// Known returns what token says if it was found good before and still is. It allocates nothing and never waits.
func (v *Verifier) Known(token string) *Identity {
	id, ok := v.known.Get(token)
	if !ok || !v.cfg.Now().Before(id.expires) || id.keys != v.cfg.Keys.Generation() {
		return nil
	}
	return id
}

// Verify returns what token says. Errors are ErrInvalid, with what is wrong, or ErrUnavailable. It may wait for keys until
// ctx ends.
func (v *Verifier) Verify(ctx context.Context, token string) (*Identity, error) {
	if id := v.Known(token); id != nil {
		return id, nil
	}
	if len(token) > maxSize {
		return nil, fmt.Errorf("%w: it is too long", ErrInvalid)
	}
	signed, err := jwt.ParseSigned(token, v.algs)
	if err != nil {
		return nil, fmt.Errorf("%w: it is not signed in a way that is accepted here", ErrInvalid)
	}
	if len(signed.Headers) != 1 {
		return nil, fmt.Errorf("%w: it has not one signature", ErrInvalid)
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

// maxTries bounds how many keys a token without a key's name is tried with.
const maxTries = 8

// open verifies the signature with whichever of keys fits, and returns the claims. A key verifies only what it is made
// for: its own kind of algorithm, and its own algorithm where it names one.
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
		return nil, fmt.Errorf("%w: no key of the issuer's fits it", ErrInvalid)
	}
	return nil, fmt.Errorf("%w: its signature is wrong", ErrInvalid)
}

// read checks what a token whose signature is right says.
func (v *Verifier) read(payload map[string]any) (*Identity, error) {
	claims, err := registered(payload)
	if err != nil {
		return nil, err
	}
	want := jwt.Expected{Issuer: v.cfg.Issuer, AnyAudience: v.cfg.Audience, Time: v.cfg.Now()}
	switch err := claims.ValidateWithLeeway(want, v.cfg.Leeway); {
	case claims.Expiry == nil:
		return nil, fmt.Errorf("%w: it does not say when it expires", ErrInvalid)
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
		return "another issued it"
	case errors.Is(err, jwt.ErrInvalidAudience):
		return "it is for others"
	case errors.Is(err, jwt.ErrExpired):
		return "it has expired"
	case errors.Is(err, jwt.ErrNotValidYet), errors.Is(err, jwt.ErrIssuedInTheFuture):
		return "it is not good yet"
	}
	return strings.TrimPrefix(err.Error(), "go-jose/go-jose/jwt: ")
}
