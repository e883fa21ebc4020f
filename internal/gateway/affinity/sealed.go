package affinity

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
)

// MaxSealed is the maximum size of sealed state. Browsers limit a cookie to 4096 bytes.
const MaxSealed = 2800

// ErrSeal is returned for a response whose state is too large to seal.
var ErrSeal = fmt.Errorf("the value to seal is longer than %d bytes", MaxSealed)

// Sealer encrypts a service's sessions into cookies and decrypts them, using AES-256-GCM with a
// random nonce. Each period of length ttl has its own key, derived from the service's secret with
// HKDF (RFC 5869). Cookies older than ttl are rejected.
type Sealer struct {
	secret  []byte
	service string
	cookie  string
	ttl     time.Duration
	now     func() time.Time
}

// NewSealer returns a service's Sealer. All gateways must use the same secret. cookie is the cookie
// name; "" selects the legacy shared name.
func NewSealer(secret, service, cookie string, ttl time.Duration, now func() time.Time) *Sealer {
	return &Sealer{[]byte(secret), service, cmp.Or(cookie, legacySealed), ttl, now}
}

func (s *Sealer) aead(period int64) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, s.secret, nil, "holdfast sealed sessions\n"+s.service+"\n"+strconv.FormatInt(period, 10), 32)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("create cipher: %w", err)
	}
	return cipher.NewGCM(block)
}

func (s *Sealer) period(t time.Time) int64 { return t.UnixNano() / int64(s.ttl) }

// seal returns a cookie that holds text. Empty text deletes the client's cookie.
func (s *Sealer) seal(text string, secure bool) (*http.Cookie, error) {
	if text == "" {
		return cookie(s.cookie, "", -time.Second, secure), nil
	}
	if len(text) > MaxSealed {
		return nil, ErrSeal
	}
	now := s.now()
	period := s.period(now)
	aead, err := s.aead(period)
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce) // never fails
	plain := binary.BigEndian.AppendUint64(nil, uint64(now.UnixNano()))
	sealed := aead.Seal(nonce, nonce, append(plain, text...), []byte(s.service))
	value := strconv.FormatInt(period, 36) + "." + base64.RawURLEncoding.EncodeToString(sealed)
	return cookie(s.cookie, value, s.ttl, secure), nil
}

var errNotSealed = errors.New("the value was not sealed by this service or has expired")

// open decrypts a cookie value.
func (s *Sealer) open(value string) (string, error) {
	number, body, ok := strings.Cut(value, ".")
	period, err := strconv.ParseInt(number, 36, 64)
	sealed, bad := base64.RawURLEncoding.DecodeString(body)
	now := s.now()
	if current := s.period(now); !ok || err != nil || bad != nil || period > current+1 || period < current-1 {
		return "", errNotSealed
	}
	aead, err := s.aead(period)
	if err != nil {
		return "", err
	}
	n := aead.NonceSize()
	if len(sealed) < n {
		return "", errNotSealed
	}
	plain, err := aead.Open(nil, sealed[:n], sealed[n:], []byte(s.service))
	if err != nil || len(plain) < 8 {
		return "", errNotSealed
	}
	if at := time.Unix(0, int64(binary.BigEndian.Uint64(plain))); now.Sub(at) > s.ttl {
		return "", errNotSealed
	}
	return string(plain[8:]), nil
}

// opened returns the decrypted state from a request's cookie.
func (s *Sealer) opened(in *message.Request) (string, bool) {
	if text, ok := s.openedFrom(in, s.cookie); ok {
		return text, true
	}
	return s.openedFrom(in, legacySealed)
}

func (s *Sealer) openedFrom(in *message.Request, cookie string) (string, bool) {
	value := in.Cookie(cookie)
	if value == "" {
		return "", false
	}
	text, err := s.open(value)
	return text, err == nil
}

// renamed reports whether the client's state is in the legacy cookie, which should then be deleted.
func (s *Sealer) renamed(in *message.Request) bool {
	_, there := s.openedFrom(in, legacySealed)
	return there && s.cookie != legacySealed
}
