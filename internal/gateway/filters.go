package gateway

import (
	"log/slog"
	"net/http"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/store"
)

// filters keeps the chains of routes from one table to the next: a chain counts, and is made anew only when its rules
// change. Used by one goroutine.
type filters struct {
	now func() time.Time
	log *slog.Logger
	// service reaches the backend with a key.
	service func(key string) http.RoundTripper
	made    map[string]madeChain // by backend
	rates   atomic.Pointer[map[string]*filter.Rate]
}

// outside fetches what routes name by URL. Nothing it does waits long: see the contexts of its callers.
var outside = &http.Client{Transport: &http.Transport{
	Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
	TLSHandshakeTimeout: 5 * time.Second, MaxResponseHeaderBytes: 64 << 10,
}}

type madeChain struct {
	spec   *holdfast.Route
	claim  string // that names sessions
	chain  *filter.Chain
	failed string // why chain refuses all; "": it does not
}

// attach gives the routes of a table, which nothing serves yet, their chains.
func (f *filters) attach(t *route.Table, snap *store.Snapshot) {
	made, rates := make(map[string]madeChain, len(f.made)), map[string]*filter.Rate{}
	for _, r := range t.Routes {
		if !filter.Needed(r.Spec) {
			continue
		}
		m, ok := f.made[r.Backend.Key]
		if !ok || m.failed != "" || m.claim != sessionClaim(r) || m.spec != r.Spec && !reflect.DeepEqual(m.spec, r.Spec) {
			m = f.compile(r, snap, m.failed) // one that failed, too: its file may have come
		}
		made[r.Backend.Key] = m
		r.Filter = m.chain
		if rate := m.chain.Rate(); rate != nil {
			rates[r.Backend.Key] = rate
		}
	}
	f.made = made
	f.rates.Store(&rates)
}

// limits returns the limits of the routes' rates, by backend.
func (f *filters) limits() map[string]*filter.Rate {
	if rates := f.rates.Load(); rates != nil {
		return *rates
	}
	return nil
}

// compile logs a failure unless it is the one that was told before.
func (f *filters) compile(r *route.Route, snap *store.Snapshot, told string) madeChain {
	chain, err := filter.Compile(r.Spec, filter.Options{
		File: func(ref holdfast.FileRef) ([]byte, bool) {
			file, ok := snap.File(r.Backend.App, ref.Name, ref.Digest)
			if !ok {
				return nil, false
			}
			return file.Data, true
		},
		Normal: route.Path,
		Client: outside,
		Service: func(service string, port uint16) http.RoundTripper {
			return f.service(route.InnerKey(r.Backend.App, service, port))
		},
		SessionClaim: sessionClaim(r),
		Log:          f.log,
		Now:          f.now,
	})
	if err == nil {
		return madeChain{spec: r.Spec, claim: sessionClaim(r), chain: chain}
	}
	if err.Error() != told {
		f.log.Error("compile route", "app", r.Backend.App, "service", r.Backend.Service, "route", r.String(), "err", err)
	}
	return madeChain{chain: filter.Broken(), failed: err.Error()}
}

// sessionClaim returns the claim that names the sessions of r's clients; "": none does.
func sessionClaim(r *route.Route) string {
	if r.Sessions == nil {
		return ""
	}
	return r.Sessions.By.Claim
}
