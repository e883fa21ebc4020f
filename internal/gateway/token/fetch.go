package token

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
)

const (
	// refreshAfter is how long keys are good before they are asked for again, while the old ones go on being used.
	refreshAfter = 10 * time.Minute
	// askAgain is how long the issuer is left alone after it was asked, whatever came of it: strangers with made-up keys
	// must not make it be asked for each.
	askAgain = 10 * time.Second
	// askFirst is askAgain while there are no keys at all.
	askFirst = time.Second
	// fetchFor bounds a fetch.
	fetchFor = 5 * time.Second
	// maxSet bounds the size of a key set in bytes.
	maxSet = 512 << 10
)

// Remote are keys that an issuer publishes. They are fetched when first needed, again when they are old or a token names
// one that is not among them, and kept while the issuer is away. Safe for concurrent use.
type Remote struct {
	issuer, url string
	client      *http.Client
	log         *slog.Logger
	now         func() time.Time

	keys       atomic.Pointer[fetched]
	generation atomic.Uint64

	mu      sync.Mutex
	asked   time.Time
	fetches *fetch // that is going on; nil none
}

// fetched are keys and when they were fetched.
type fetched struct {
	keys       []jose.JSONWebKey
	text       string
	at         time.Time
	generation uint64
}

// fetch is one that is going on.
type fetch struct {
	done chan struct{}
	err  error // when done
}

// NewRemote returns the keys at url, or when that is "" where issuer's OpenID configuration says (OpenID Connect
// Discovery 1.0 §4).
func NewRemote(issuer, url string, client *http.Client, log *slog.Logger, now func() time.Time) *Remote {
	return &Remote{issuer: issuer, url: url, client: client, log: log, now: now}
}

// Generation is Keys'. It has old keys fetched anew, without waiting for that.
func (r *Remote) Generation() uint64 {
	if have := r.keys.Load(); have != nil && r.now().Sub(have.at) > refreshAfter {
		r.start()
	}
	return r.generation.Load()
}

// Find is Keys'.
func (r *Remote) Find(ctx context.Context, id string) ([]jose.JSONWebKey, uint64, error) {
	r.Generation()
	if have := r.keys.Load(); have != nil {
		if found := named(have.keys, id); len(found) > 0 {
			return found, have.generation, nil
		}
	}
	err := r.wait(ctx)
	have := r.keys.Load()
	if have == nil {
		return nil, 0, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	if found := named(have.keys, id); len(found) > 0 {
		return found, have.generation, nil
	}
	return nil, 0, fmt.Errorf("%w: the issuer has no key of its name", ErrInvalid)
}

var errAskedJustNow = errors.New("the issuer was asked a moment ago, in vain")

// wait fetches the keys, or waits for whoever does, unless the issuer was asked just now.
func (r *Remote) wait(ctx context.Context) error {
	f := r.start()
	if f == nil {
		return errAskedJustNow
	}
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// start begins a fetch, or returns the one that is going on; nil when the issuer was asked just now.
func (r *Remote) start() *fetch {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fetches != nil {
		return r.fetches
	}
	now, pause := r.now(), askAgain
	if r.keys.Load() == nil {
		pause = askFirst
	}
	if !r.asked.IsZero() && now.Sub(r.asked) < pause {
		return nil
	}
	r.asked = now
	f := &fetch{done: make(chan struct{})}
	r.fetches = f
	go r.run(f)
	return f
}

func (r *Remote) run(f *fetch) {
	ctx, cancel := context.WithTimeout(context.Background(), fetchFor)
	defer cancel()
	text, err := r.get(ctx)
	if err == nil {
		err = r.take(text)
	}
	if err != nil {
		r.log.Warn("fetch keys", "issuer", r.issuer, "err", err)
	}
	r.mu.Lock()
	r.fetches = nil
	r.mu.Unlock()
	f.err = err
	close(f.done)
}

// take makes the set in text the keys. Another set is another generation.
func (r *Remote) take(text []byte) error {
	keys, err := parseSet(text)
	if err != nil {
		return err
	}
	generation := r.generation.Load()
	if have := r.keys.Load(); have == nil || have.text != string(text) {
		generation++
	}
	r.keys.Store(&fetched{keys, string(text), r.now(), generation})
	r.generation.Store(generation)
	return nil
}

func (r *Remote) get(ctx context.Context) ([]byte, error) {
	url := r.url
	if url == "" {
		text, err := r.read(ctx, strings.TrimSuffix(r.issuer, "/")+"/.well-known/openid-configuration")
		if err != nil {
			return nil, err
		}
		var about struct {
			Issuer string `json:"issuer"`
			URL    string `json:"jwks_uri"`
		}
		if err := json.Unmarshal(text, &about); err != nil || about.URL == "" || about.Issuer != r.issuer {
			return nil, fmt.Errorf("read the configuration of %s: it names another issuer, or no keys", r.issuer)
		}
		url = about.URL
	}
	return r.read(ctx, url)
}

func (r *Remote) read(ctx context.Context, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, fmt.Errorf("fetch %s: %w", url, err)
	}
	req.Header.Set("Accept", "application/jwk-set+json, application/json")
	resp, err := r.client.Do(req)
	if err != nil {
		return nil, fmt.Errorf("fetch %s: %w", url, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxSet+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("fetch %s: %w", url, err)
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("fetch %s: answered %d", url, resp.StatusCode)
	case len(text) > maxSet:
		return nil, fmt.Errorf("fetch %s: more than %d bytes", url, maxSet)
	}
	return text, nil
}
