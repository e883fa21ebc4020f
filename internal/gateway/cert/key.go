package cert

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sealer encrypts with AES-256-GCM. A value can be decrypted only under the name that it was
// encrypted with.
type sealer struct {
	id   string // identifies the key without revealing it
	aead cipher.AEAD
}

// openKey reads the key at path.
func openKey(path string) (*sealer, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read key: %w", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read key: %w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "key %s is readable by other users: run chmod 600 on it", path)
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(key) != 32 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "key %s is not 64 hex digits", path)
	}
	return newSealer(key)
}

func newSealer(key []byte) (*sealer, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("use key: %w", err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return nil, fmt.Errorf("use key: %w", err)
	}
	sum := sha256.Sum256(append([]byte("holdfast: name of a sealing key\n"), key...))
	return &sealer{id: hex.EncodeToString(sum[:8]), aead: aead}, nil
}

func (s *sealer) seal(name string, value []byte) []byte {
	return s.aead.Seal(nil, nil, value, []byte(name))
}

func (s *sealer) open(name string, data []byte) ([]byte, error) {
	value, err := s.aead.Open(nil, nil, data, []byte(name))
	if err != nil {
		return nil, fmt.Errorf("open sealed %s: %w", name, err)
	}
	return value, nil
}
