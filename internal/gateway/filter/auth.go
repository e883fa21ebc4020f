package filter

import (
	"bufio"
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/crypto/bcrypt"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// maxVerified limits how many verified passwords are cached.
	maxVerified = 4096
	// maxHashing limits concurrent password hashing over all routes, because bcrypt is deliberately
	// slow.
	maxHashing = 2
)

var hashing = make(chan struct{}, maxHashing)

// users implements basic authentication. Verified credentials are cached by keyed digest, so each
// is hashed only once.
type users struct {
	realm  string
	hashes map[string]string
	dummy  string // checked for unknown users, so that timing does not reveal them
	key    []byte

	mu       sync.Mutex
	verified map[[sha256.Size]byte]struct{}
}

func basicAuth(r *holdfast.Route, opt Options) (step, error) {
	if r.BasicAuth == nil {
		return nil, nil
	}
	data, ok := opt.File(r.BasicAuth.Users)
	if !ok {
		return nil, fmt.Errorf("the content of %s is missing", r.BasicAuth.Users.Name)
	}
	hashes, err := ParseUsers(data)
	if err != nil {
		return nil, err
	}
	u := &users{realm: r.BasicAuth.Realm, hashes: hashes, verified: map[[sha256.Size]byte]struct{}{}, key: make([]byte, 32)}
	for _, u.dummy = range hashes {
		if strings.HasPrefix(u.dummy, "$2") {
			break
		}
	}
	_, _ = rand.Read(u.key)
	return u, nil
}

const shaPrefix = "{SHA256}"

// ParseUsers parses lines of the form "name:hash". It skips empty lines and lines that start with
// #.
func ParseUsers(data []byte) (map[string]string, error) {
	out := map[string]string{}
	lines := bufio.NewScanner(bytes.NewReader(data))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		name, hash, ok := strings.Cut(line, ":")
		if !ok || name == "" || !validHash(hash) {
			return nil, fmt.Errorf("line %d is not name:hash with a hash of bcrypt or {SHA256}", n)
		}
		if _, twice := out[name]; twice {
			return nil, fmt.Errorf("line %d has a duplicate user", n)
		}
		out[name] = hash
	}
	if lines.Err() != nil {
		return nil, fmt.Errorf("read users: %w", lines.Err())
	}
	if len(out) == 0 {
		return nil, errors.New("no users are defined")
	}
	return out, nil
}

// shaDigest returns the digest of a {SHA256} hash.
func shaDigest(hash string) ([sha256.Size]byte, bool) {
	text, ok := strings.CutPrefix(hash, shaPrefix)
	digest, err := hex.DecodeString(text)
	if !ok || err != nil || len(digest) != sha256.Size {
		return [sha256.Size]byte{}, false
	}
	return [sha256.Size]byte(digest), true
}

func validHash(hash string) bool {
	if strings.HasPrefix(hash, shaPrefix) {
		_, ok := shaDigest(hash)
		return ok
	}
	cost, err := bcrypt.Cost([]byte(hash))
	return err == nil && cost <= 14
}

func (u *users) admit(ctx context.Context, r *message.Request) *Response {
	name, password, ok := credentials(r)
	if !ok || !u.check(ctx, name, password) {
		return Plain(http.StatusUnauthorized, "a user name and password are required", message.Field{
			Name: "WWW-Authenticate", Value: "Basic realm=" + strconv.Quote(u.realm) + `, charset="UTF-8"`,
		})
	}
	r.Header.Del("Authorization")
	DropFields(r.Header, []string{userHeader})
	r.Header.Set(userHeader, name)
	return nil
}

// waits implements slow: verifying an uncached password can take 100 ms.
func (u *users) waits(r *message.Request) bool {
	name, password, ok := credentials(r)
	if !ok || strings.HasPrefix(u.hashOf(name), shaPrefix) {
		return false
	}
	return !u.known(u.digest(name, password))
}

// credentials returns r's basic auth name and password.
func credentials(r *message.Request) (name, password string, ok bool) {
	as := http.Request{Header: http.Header{"Authorization": {r.Header.Get("Authorization")}}}
	return as.BasicAuth()
}

func (u *users) digest(name, password string) [sha256.Size]byte {
	mac := hmac.New(sha256.New, u.key)
	fmt.Fprintf(mac, "%d:%s%s", len(name), name, password)
	return [sha256.Size]byte(mac.Sum(nil))
}

func (u *users) known(digest [sha256.Size]byte) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	_, known := u.verified[digest]
	return known
}

// hashOf returns the hash to check name's password against.
func (u *users) hashOf(name string) string {
	if hash, ok := u.hashes[name]; ok {
		return hash
	}
	return u.dummy
}

func (u *users) check(ctx context.Context, name, password string) bool {
	digest := u.digest(name, password)
	if u.known(digest) {
		return true
	}
	if _, there := u.hashes[name]; !verify(ctx, u.hashOf(name), password) || !there {
		return false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.verified) >= maxVerified {
		clear(u.verified)
	}
	u.verified[digest] = struct{}{}
	return true
}

// verify checks password against hash in constant time. It reports false if ctx is done before a
// hashing slot is free.
func verify(ctx context.Context, hash, password string) bool {
	if digest, ok := shaDigest(hash); ok {
		sum := sha256.Sum256([]byte(password))
		return subtle.ConstantTimeCompare(sum[:], digest[:]) == 1
	}
	select {
	case hashing <- struct{}{}:
		defer func() { <-hashing }()
	case <-ctx.Done():
		return false
	}
	return bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
}
