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

// Keys are an issuer's.
type Keys interface {
	// Find returns the keys called id, or all when it is "" or no key has a name, and their generation. Errors are
	// ErrInvalid, when there is no such key, and ErrUnavailable.
	Find(ctx context.Context, id string) ([]jose.JSONWebKey, uint64, error)
	// Generation changes with the keys: what was verified with others is to be verified again.
	Generation() uint64
}

// Algorithms are those with a key that anybody may know, SecretAlgorithms those with one that both sides keep.
var (
	Algorithms = []string{
		"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
	}
	SecretAlgorithms = []string{"HS256", "HS384", "HS512"}
)

// minSecret is the least length of a secret: of what HS256 signs with (RFC 7518 §3.2).
const minSecret = 32

// minRSA is the least size of an RSA key in bytes (RFC 7518 §3.3).
const minRSA = 2048 / 8

// static are keys that do not change.
type static []jose.JSONWebKey

// Secret returns the key that an issuer shares with us, without the blanks around it.
func Secret(data []byte) (Keys, error) {
	data = bytes.TrimSpace(data)
	if len(data) < minSecret {
		return nil, fmt.Errorf("the secret has %d bytes: at least %d", len(data), minSecret)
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

// parseSet returns the usable keys of a set: it passes over those for encryption and those of unknown kinds, as RFC 7517
// asks for, and those that are secret or weak.
func parseSet(data []byte) ([]jose.JSONWebKey, error) {
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(data, &set); err != nil {
		return nil, fmt.Errorf("read key set: %w", err)
	}
	if len(set.Keys) > maxKeys {
		return nil, fmt.Errorf("read key set: it has %d keys: at most %d", len(set.Keys), maxKeys)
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

// fits reports whether key is one for alg: of its kind, and for no other algorithm by its own word.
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
	return nil, 0, fmt.Errorf("%w: the issuer has no key of its name", ErrInvalid)
}

func (static) Generation() uint64 { return 0 }

// named returns the keys called id. Keys without a name have any.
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
