package token

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
)

// Keys is an issuer's key set.
type Keys interface {
	// Find returns the keys that match id, and their generation. An empty id matches all keys, and
	// a key without an ID matches any id. It returns ErrInvalid if there is no such key, or
	// ErrUnavailable.
	Find(ctx context.Context, id string) ([]jose.JSONWebKey, uint64, error)
	// Generation changes whenever the keys do. Tokens verified under another generation must be
	// verified again.
	Generation() uint64
}

// Algorithms are the public-key algorithms, and SecretAlgorithms the shared-secret ones.
var (
	Algorithms = []string{
		"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
	}
	SecretAlgorithms = []string{"HS256", "HS384", "HS512"}
)

// minSecret is the minimum secret length, that of an HS256 key (RFC 7518 §3.2).
const minSecret = 32

// minRSA is the minimum RSA key size in bytes (RFC 7518 §3.3).
const minRSA = 2048 / 8

// static are keys that do not change.
type static []jose.JSONWebKey

// Secret returns a key set for a shared secret. Surrounding white space is trimmed.
func Secret(data []byte) (Keys, error) {
	data = bytes.TrimSpace(data)
	if len(data) < minSecret {
		return nil, fmt.Errorf("the secret has %d bytes: at least %d are required", len(data), minSecret)
	}
	return static{{Key: data}}, nil
}

// ParseSet returns the public keys of a JSON Web Key Set (RFC 7517 §5) in data.
func ParseSet(data []byte) (Keys, error) {
	keys, err := parseSet(data)
	return static(keys), err
}

// maxKeys bounds the size of a set.
const maxKeys = 100

// parseSet returns the usable keys of a set. It skips encryption keys and unknown key types, as RFC
// 7517 recommends, and private or weak keys.
func parseSet(data []byte) ([]jose.JSONWebKey, error) {
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(data, &set); err != nil {
		return nil, fmt.Errorf("read key set: %w", err)
	}
	if len(set.Keys) > maxKeys {
		return nil, fmt.Errorf("read key set: it has %d keys: the limit is %d", len(set.Keys), maxKeys)
	}
	var out []jose.JSONWebKey
	for _, raw := range set.Keys {
		var key jose.JSONWebKey
		if json.Unmarshal(raw, &key) == nil && usable(&key) {
			out = append(out, key)
		}
	}
	if len(out) == 0 {
		return nil, errors.New("read key set: it has no public key to verify signatures with")
	}
	return out, nil
}

func usable(key *jose.JSONWebKey) bool {
	if key.Use != "" && key.Use != "sig" || !key.Valid() || !key.IsPublic() {
		return false
	}
	k, isRSA := key.Key.(*rsa.PublicKey)
	return !isRSA || k.Size() >= minRSA
}

// fits reports whether key can be used with alg: it has the right type and is not restricted to
// another algorithm.
func fits(key *jose.JSONWebKey, alg string) bool {
	if key.Algorithm != "" && key.Algorithm != alg {
		return false
	}
	switch key.Key.(type) {
	case *rsa.PublicKey:
		return strings.HasPrefix(alg, "RS") || strings.HasPrefix(alg, "PS")
	case *ecdsa.PublicKey:
		return strings.HasPrefix(alg, "ES")
	case ed25519.PublicKey:
		return alg == "EdDSA"
	case []byte:
		return slices.Contains(SecretAlgorithms, alg)
	}
	return false
}

func (s static) Find(_ context.Context, id string) ([]jose.JSONWebKey, uint64, error) {
	if found := named(s, id); len(found) > 0 {
		return found, 0, nil
	}
	return nil, 0, fmt.Errorf("%w: the issuer has no key with that key ID", ErrInvalid)
}

func (static) Generation() uint64 { return 0 }

// named returns the keys that match id. Keys without an ID match any.
func named(keys []jose.JSONWebKey, id string) []jose.JSONWebKey {
	if id == "" {
		return keys
	}
	var out []jose.JSONWebKey
	for i := range keys {
		if keys[i].KeyID == id || keys[i].KeyID == "" {
			out = append(out, keys[i])
		}
	}
	return out
}
