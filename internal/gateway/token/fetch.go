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
	// refreshAfter is the age at which keys are refreshed. The old keys stay in use meanwhile.
	refreshAfter = 10 * time.Minute
	// minFetchInterval is the minimum time between fetches, successful or not. It keeps tokens with
	// made-up key IDs from causing a fetch each.
	minFetchInterval = 10 * time.Second
	// initialFetchInterval replaces minFetchInterval while there are no keys.
	initialFetchInterval = time.Second
	// fetchTimeout limits the duration of a fetch.
	fetchTimeout = 5 * time.Second
	// maxSet bounds the size of a key set in bytes.
	maxSet = 512 << 10
)

// Remote is the key set that an issuer publishes. It is fetched on first use, when it is old, and
// when a token names an unknown key. It is kept while the issuer is unreachable. Safe for
// concurrent use.
type Remote struct {
	issuer, url string
	client      *http.Client
	log         *slog.Logger
	now         func() time.Time

	keys       atomic.Pointer[fetched]
	generation atomic.Uint64

	mu        sync.Mutex
	lastFetch time.Time
	fetches   *fetch // the fetch in progress, or nil
}

// fetched are keys and when they were fetched.
type fetched struct {
	keys       []jose.JSONWebKey
	text       string
	at         time.Time
	generation uint64
}

// fetch is a fetch in progress.
type fetch struct {
	done chan struct{}
	err  error // set before done is closed
}

// NewRemote returns the key set at url. If url is "", it is discovered from issuer's OpenID
// configuration (OpenID Connect Discovery 1.0 §4).
func NewRemote(issuer, url string, client *http.Client, log *slog.Logger, now func() time.Time) *Remote {
	return &Remote{issuer: issuer, url: url, client: client, log: log, now: now}
}

// Generation implements Keys. It starts a background refresh if the keys are old.
func (r *Remote) Generation() uint64 {
	if have := r.keys.Load(); have != nil && r.now().Sub(have.at) > refreshAfter {
		r.start()
	}
	return r.generation.Load()
}

// Find implements Keys.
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
	return nil, 0, fmt.Errorf("%w: the issuer has no key with that key ID", ErrInvalid)
}

var errTooSoon = errors.New("a recent request to the issuer failed")

// wait starts or joins a fetch and waits for it. It fails if the last fetch was too recent.
func (r *Remote) wait(ctx context.Context) error {
	f := r.start()
	if f == nil {
		return errTooSoon
	}
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// start starts a fetch or returns the one in progress. It returns nil if the last fetch was too
// recent.
func (r *Remote) start() *fetch {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fetches != nil {
		return r.fetches
	}
	now, pause := r.now(), minFetchInterval
	if r.keys.Load() == nil {
		pause = initialFetchInterval
	}
	if !r.lastFetch.IsZero() && now.Sub(r.lastFetch) < pause {
		return nil
	}
	r.lastFetch = now
	f := &fetch{done: make(chan struct{})}
	r.fetches = f
	go r.run(f)
	return f
}

func (r *Remote) run(f *fetch) {
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	text, err := r.get(ctx)
	if err == nil {
		err = r.install(text)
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

// install parses and installs the key set in text. A changed set gets a new generation.
func (r *Remote) install(text []byte) error {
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
			return nil, fmt.Errorf("read the configuration of %s: it has a different issuer or no jwks_uri", r.issuer)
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
		return nil, fmt.Errorf("fetch %s: status %d", url, resp.StatusCode)
	case len(text) > maxSet:
		return nil, fmt.Errorf("fetch %s: more than %d bytes", url, maxSet)
	}
	return text, nil
}
