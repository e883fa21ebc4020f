package gateway

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// limited returns a gateway whose route allows the given requests per hour, and a function that
// sends one.
func limited(t *testing.T, requests int) (r *rig, ask func() int) {
	r = newRig(t, nil)
	port := testenv.Port(t)
	r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, RateLimit: &holdfast.RateLimit{
		Requests: requests, Per: holdfast.Duration(time.Hour), Burst: requests, By: "client",
	}}}})
	r.serve(1, port, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	return r, func() int {
		resp, err := r.client().Get("http://" + r.addr + "/")
		read(t, resp, err)
		return resp.StatusCode
	}
}

// Three gateways that share their usage together admit as much as one would.
func TestGatewaysShareALimit(t *testing.T) {
	const gateways, limit = 3, 6
	var all [gateways]*rig
	var ask [gateways]func() int
	for i := range all {
		all[i], ask[i] = limited(t, limit)
	}
	for n := range limit {
		from := n % 2
		if status := ask[from](); status != http.StatusOK {
			t.Fatalf("request %d of %d: %d", n+1, limit, status)
		}
		taken := all[from].gw.rateUsage()
		for i, r := range all {
			if i != from {
				r.gw.ApplyRateUsage(taken)
			}
		}
	}
	for i := range all {
		if status := ask[i](); status != http.StatusTooManyRequests {
			t.Errorf("gateway %d, when others let through all that may pass: %d", i, status)
		}
	}
}

func TestRateUsageIsReported(t *testing.T) {
	r, ask := limited(t, 1_000_000)
	lastErr := make(chan RateUsage, 1)
	go r.gw.WatchRateUsage(t.Context(), func(taken RateUsage) bool {
		lastErr <- taken
		return false
	})
	r.eventually("a report", func() bool {
		ask()
		select {
		case taken := <-lastErr:
			for key, keys := range taken {
				if key != r.gw.Table().Routes[0].Backend.Key || len(keys) != 1 || keys[0].N < 1 {
					t.Errorf("%s: %v", key, keys)
				}
			}
			return true
		default:
			return false
		}
	})
}

// A gateway stops reporting after a handover.
func TestWatchesEndWithTheGateway(t *testing.T) {
	r := newRig(t, nil)
	ended := make(chan string, 2)
	go func() {
		r.gw.WatchRateUsage(t.Context(), func(RateUsage) bool { return true })
		ended <- "taken"
	}()
	go func() {
		r.gw.WatchLoad(t.Context(), func([]holdfast.Load) bool { return true })
		ended <- "load"
	}()
	r.gw.leave()
	for range 2 {
		select {
		case <-ended:
		case <-time.After(10 * time.Second):
			t.Fatal("a watch goes on")
		}
	}
}

func FuzzTaken(f *testing.F) {
	f.Add([]byte(`{"shop/web route */":[{"k":1,"n":3}]}`))
	f.Add([]byte(`{"shop/web route */":[{"k":18446744073709551615,"n":-1},{}],"x":null}`))
	f.Add([]byte(`[`))
	chain, err := filter.Compile(&holdfast.Route{RateLimit: &holdfast.RateLimit{
		Requests: 1, Per: holdfast.Duration(time.Second), Burst: 1, By: "client",
	}}, filter.Options{})
	if err != nil {
		f.Fatal(err)
	}
	g := &Gateway{}
	g.filters.rates.Store(&map[string]*filter.Rate{"shop/web route */": chain.Rate()})
	f.Fuzz(func(t *testing.T, text []byte) {
		taken, err := ParseRateUsage(text)
		if err != nil {
			return
		}
		g.ApplyRateUsage(taken)
		again, err := json.Marshal(taken)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ParseRateUsage(again); err != nil {
			t.Errorf("%s: %v", again, err)
		}
	})
}
