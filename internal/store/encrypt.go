package store

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// An encrypted value is a format byte, the ID of the master key, a random salt, and the AES-256-GCM ciphertext. Each value has its own
// key, the HMAC of its salt, so no number of writes wears a master key out. The entry's key is authenticated with the value.
const (
	encryptedFormat = 1 // no JSON begins with it
	keyTagSize      = 1 + 8
	headerSize      = keyTagSize + 24
)

// plainKinds are the unencrypted tables: cluster membership and leadership. Only these may use
// leases.
var plainKinds = []string{nodeKind, nodeStatusKind, livenessKind, principalKind, rotationKind, leaderKind, markKind}

// ErrUndecryptable means that a value is unencrypted, encrypted with an unknown key, or modified.
var ErrUndecryptable = errors.New("it is damaged, not encrypted, or encrypted with a key that this node does not have")

// Encrypted is a KV that encrypts values before they reach the engine. Keys stay readable. Outside
// plainKinds it refuses values that are not encrypted.
type Encrypted struct {
	KV
	keys []masterKey
}

type masterKey struct {
	secret [32]byte
	tag    []byte // prefix of the values that this key encrypts
}

// Encrypt wraps kv. keys must not be empty. The first key encrypts; all keys decrypt.
func Encrypt(kv KV, keys [][32]byte) *Encrypted {
	e := &Encrypted{KV: kv}
	for _, secret := range keys {
		k := masterKey{secret: secret}
		k.tag = append([]byte{encryptedFormat}, k.derive([]byte("key ID"))...)[:keyTagSize]
		e.keys = append(e.keys, k)
	}
	return e
}

func (k masterKey) derive(from []byte) []byte {
	mac := hmac.New(sha256.New, k.secret[:])
	mac.Write(from)
	return mac.Sum(nil)
}

// aead returns the cipher and nonce for the value with this header.
func (k masterKey) aead(header []byte) (cipher.AEAD, []byte) {
	block, err := aes.NewCipher(k.derive(header))
	if err != nil {
		panic(err) // the key's size is fixed
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // the block size is fixed
	}
	return aead, make([]byte, aead.NonceSize())
}

func isPlain(key string) bool { return slices.Contains(plainKinds, TableOf(key)) }

func (e *Encrypted) encrypt(key string, value []byte) []byte {
	if value == nil || isPlain(key) {
		return value
	}
	header := make([]byte, headerSize)
	rand.Read(header[copy(header, e.keys[0].tag):])
	aead, nonce := e.keys[0].aead(header)
	return aead.Seal(header, nonce, value, []byte(key))
}

func (e *Encrypted) decrypt(key string, value []byte) ([]byte, error) {
	if value == nil || isPlain(key) {
		return value, nil
	}
	for _, k := range e.keys {
		if len(value) < headerSize || !bytes.HasPrefix(value, k.tag) {
			continue
		}
		aead, nonce := k.aead(value[:headerSize])
		if plain, err := aead.Open([]byte{}, nonce, value[headerSize:], []byte(key)); err == nil {
			return plain, nil
		}
	}
	return nil, fmt.Errorf("decrypt %s: %w", key, ErrUndecryptable)
}

func (e *Encrypted) decryptAll(entries []Entry) (out []Entry, err error) {
	out = slices.Clone(entries)
	for i, entry := range entries {
		if out[i].Value, err = e.decrypt(entry.Key, entry.Value); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// Range implements KV. It fails with ErrUndecryptable if any value cannot be decrypted, so that
// callers never act on partial state.
func (e *Encrypted) Range(ctx context.Context, prefix string) ([]Entry, int64, error) {
	entries, revision, err := e.KV.Range(ctx, prefix)
	if err == nil {
		entries, err = e.decryptAll(entries)
	}
	return entries, revision, err
}

// Commit implements KV.
func (e *Encrypted) Commit(ctx context.Context, conditions []Condition, ops []Op) (int64, error) {
	ops = slices.Clone(ops)
	for i, op := range ops {
		ops[i].Value = e.encrypt(op.Key, op.Value)
	}
	return e.KV.Commit(ctx, conditions, ops)
}

// Watch implements KV. It ends at a value that cannot be decrypted.
func (e *Encrypted) Watch(ctx context.Context, prefix string, from int64) (<-chan Batch, error) {
	ctx, cancel := context.WithCancel(ctx)
	in, err := e.KV.Watch(ctx, prefix, from)
	if err != nil {
		cancel()
		return nil, err
	}
	out := make(chan Batch, cap(in))
	go func() {
		defer close(out)
		defer cancel()
		for b := range in {
			changes, err := e.decryptAll(b.Changes)
			if err != nil {
				return // the watcher's next Range reports it
			}
			select {
			case out <- Batch{Revision: b.Revision, Changes: changes}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, nil
}

// Reencrypt rewrites every value that is not encrypted with the first key. It loses no concurrent write, and may be interrupted and repeated.
func (e *Encrypted) Reencrypt(ctx context.Context) error {
	for {
		entries, _, err := e.KV.Range(ctx, root)
		if err != nil {
			return err
		}
		entries = slices.DeleteFunc(entries, func(v Entry) bool { return isPlain(v.Key) || bytes.HasPrefix(v.Value, e.keys[0].tag) })
		if entries, err = e.decryptAll(entries); err != nil || len(entries) == 0 {
			return err
		}
		for len(entries) > 0 {
			conditions, ops := rewriteBatch(entries)
			if _, err := e.Commit(ctx, conditions, ops); err != nil && !errors.Is(err, holdfast.ErrConflict) {
				return err
			}
			entries = entries[len(ops):]
		}
	}
}

// rewriteBatch returns a commit that rewrites the first entries if they are unchanged. It covers at
// least one entry and at most about 1 MiB.
func rewriteBatch(entries []Entry) (conditions []Condition, ops []Op) {
	size := 0
	for _, v := range entries[:min(len(entries), 256)] {
		if size += len(v.Value); size > 1<<20 && len(ops) > 0 {
			break
		}
		conditions, ops = append(conditions, Condition{Key: v.Key, Revision: v.Revision}), append(ops, Op{Key: v.Key, Value: v.Value})
	}
	return conditions, ops
}
