package token

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// idp is a fake issuer as an http.RoundTripper. It returns its keys or fails.
type idp struct {
	t     *testing.T
	mu    sync.Mutex
	keys  map[string]*ecdsa.PrivateKey
	away  bool
	asked atomic.Int32
	slow  time.Duration
}

func (p *idp) RoundTrip(r *http.Request) (*http.Response, error) {
	p.asked.Add(1)
	time.Sleep(p.slow) // in the bubble: no time passes outside
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.away {
		return nil, errors.New("connection refused")
	}
	public := map[string]crypto.PublicKey{}
	for id, key := range p.keys {
		public[id] = key.Public()
	}
	body, status := string(set(p.t, public)), 200
	switch r.URL.Path {
	case "/.well-known/openid-configuration":
		body = fmt.Sprintf(`{"issuer":%q,"jwks_uri":%q}`, issuer, issuer+"/keys")
	case "/keys":
	default:
		status = 404
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body)), Request: r}, nil
}

func (p *idp) rotate(id string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		p.t.Fatal(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = map[string]*ecdsa.PrivateKey{id: key}
}

func (p *idp) leave(away bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.away = away
}

func (p *idp) token(id string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return sign(p.t, jose.ES256, p.keys[id], id, map[string]any{"exp": time.Now().Add(time.Hour).Unix()})
}

// remote runs f in a bubble with an issuer and a verifier of its tokens.
func remote(t *testing.T, url string, f func(*testing.T, *idp, *Verifier)) {
	synctest.Test(t, func(t *testing.T) {
		p := &idp{t: t}
		p.rotate("a")
		keys := NewRemote(issuer, url, &http.Client{Transport: p}, slog.New(slog.DiscardHandler), time.Now)
		v, err := New(Config{Issuer: issuer, Algorithms: []string{"ES256"}, Keys: keys})
		if err != nil {
			t.Fatal(err)
		}
		f(t, p, v)
		synctest.Wait()
	})
}

func TestKeysAreFetchedOnce(t *testing.T) {
	for _, url := range []string{issuer + "/keys", ""} {
		remote(t, url, func(t *testing.T, p *idp, v *Verifier) {
			p.slow = time.Second
			token := p.token("a")
			var all sync.WaitGroup
			for range 20 {
				all.Go(func() {
					if _, err := v.Verify(t.Context(), token); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
			want := int32(1)
			if url == "" {
				want = 2 // the configuration as well
			}
			if n := p.asked.Load(); n != want {
				t.Errorf("the issuer was asked %d times, want %d", n, want)
			}
		})
	}
}

func TestRotatedKeysAreFound(t *testing.T) {
	remote(t, issuer+"/keys", func(t *testing.T, p *idp, v *Verifier) {
		old := p.token("a")
		verify(t, v, old, nil)
		time.Sleep(time.Minute)
		p.rotate("b")
		verify(t, v, p.token("b"), nil)
		if v.Known(old) != nil {
			t.Error("what a key that is gone signed is still known")
		}
		verify(t, v, old, ErrInvalid)
	})
}

func TestUnknownKeysDoNotFloodTheIssuer(t *testing.T) {
	remote(t, issuer+"/keys", func(t *testing.T, p *idp, v *Verifier) {
		verify(t, v, p.token("a"), nil)
		forged := sign(t, jose.ES256, signers().ec, "made-up", nil)
		for range 100 {
			verify(t, v, forged, ErrInvalid)
			time.Sleep(100 * time.Millisecond)
		}
		if n := p.asked.Load(); n > 3 {
			t.Errorf("the issuer was asked %d times in 10 s", n)
		}
	})
}

func TestKeysAreKeptWhileIssuerIsDown(t *testing.T) {
	remote(t, issuer+"/keys", func(t *testing.T, p *idp, v *Verifier) {
		verify(t, v, p.token("a"), nil)
		p.leave(true)
		for range 24 {
			time.Sleep(time.Hour)
			verify(t, v, p.token("a"), nil)
			synctest.Wait()
		}
		p.leave(false)
		before := v.cfg.Keys.Generation()
		p.rotate("b")
		time.Sleep(time.Hour)
		v.cfg.Keys.Generation() // any request refreshes old keys
		synctest.Wait()
		if v.cfg.Keys.Generation() == before {
			t.Error("new keys were not fetched")
		}
	})
}

func TestUnavailableWithoutKeys(t *testing.T) {
	remote(t, issuer+"/keys", func(t *testing.T, p *idp, v *Verifier) {
		p.leave(true)
		token := p.token("a")
		verify(t, v, token, ErrUnavailable)
		verify(t, v, token, ErrUnavailable)
		if n := p.asked.Load(); n != 1 {
			t.Errorf("the issuer was asked %d times at once", n)
		}
		p.leave(false)
		time.Sleep(initialFetchInterval)
		verify(t, v, token, nil)
	})
}

func verify(t *testing.T, v *Verifier, token string, want error) {
	t.Helper()
	if _, err := v.Verify(t.Context(), token); !errors.Is(err, want) {
		t.Errorf("%v, want %v", err, want)
	}
}
