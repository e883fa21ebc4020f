package gateway

import (
	"log/slog"
	"net/http"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// filters caches the filter chains of routes across routing tables. A chain holds counters, so it
// is recompiled only when its rules change. Used by one goroutine.
type filters struct {
	now func() time.Time
	log *slog.Logger
	// service returns a transport to the backend with the given key.
	service  func(key string) http.RoundTripper
	compiled map[string]compiledChain // by backend key
	rates    atomic.Pointer[map[string]*filter.Rate]
}

// externalClient fetches the URLs that routes refer to. Callers set timeouts through their
// contexts.
var externalClient = &http.Client{Transport: &http.Transport{
	Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
	TLSHandshakeTimeout: 5 * time.Second, MaxResponseHeaderBytes: 64 << 10,
}}

type compiledChain struct {
	spec   *holdfast.Route
	claim  string // the claim that identifies sessions
	chain  *filter.Chain
	failed string // the compile error, if chain rejects all requests because of one
}

// attach sets the filter chains of t's routes. t must not be in use yet.
func (f *filters) attach(t *route.Table, snap *store.Snapshot) {
	compiled, rates := make(map[string]compiledChain, len(f.compiled)), map[string]*filter.Rate{}
	for _, r := range t.Routes {
		if !filter.Needed(r.Spec) {
			continue
		}
		m, ok := f.compiled[r.Backend.Key]
		if !ok || m.failed != "" || m.claim != sessionClaim(r) || m.spec != r.Spec && !reflect.DeepEqual(m.spec, r.Spec) {
			m = f.compile(r, snap, m.failed) // failed chains are retried: a missing file may have arrived
		}
		compiled[r.Backend.Key] = m
		r.Filter = m.chain
		if rate := m.chain.Rate(); rate != nil {
			rates[r.Backend.Key] = rate
		}
	}
	f.compiled = compiled
	f.rates.Store(&rates)
}

// limits returns the routes' rate limiters by backend key.
func (f *filters) limits() map[string]*filter.Rate {
	if rates := f.rates.Load(); rates != nil {
		return *rates
	}
	return nil
}

// compile compiles r's filter chain. It logs an error unless it equals lastErr.
func (f *filters) compile(r *route.Route, snap *store.Snapshot, lastErr string) compiledChain {
	chain, err := filter.Compile(r.Spec, filter.Options{
		File: func(ref holdfast.FileRef) ([]byte, bool) {
			file, ok := snap.File(r.Backend.App, ref.Name, ref.Digest)
			if !ok {
				return nil, false
			}
			return file.Data, true
		},
		Normal: route.Path,
		Client: externalClient,
		Service: func(service string, port uint16) http.RoundTripper {
			return f.service(route.InnerKey(r.Backend.App, service, port))
		},
		SessionClaim: sessionClaim(r),
		Log:          f.log,
		Now:          f.now,
	})
	if err == nil {
		return compiledChain{spec: r.Spec, claim: sessionClaim(r), chain: chain}
	}
	if err.Error() != lastErr {
		f.log.Error("compile route", "app", r.Backend.App, "service", r.Backend.Service, "route", r.String(), "err", err)
	}
	return compiledChain{chain: filter.Broken(), failed: err.Error()}
}

// sessionClaim returns the token claim that identifies sessions on r, or "".
func sessionClaim(r *route.Route) string {
	if r.Sessions == nil {
		return ""
	}
	return r.Sessions.By.Claim
}
