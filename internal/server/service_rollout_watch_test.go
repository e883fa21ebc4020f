package server_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A halted service fails only the change that touched it.
func TestWatchRolloutComparesWithTheBaseline(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.App{Name: "shop"},
		&holdfast.Service{App: "shop", Name: "web", Release: 1, Rollout: holdfast.Rollout{
			To: 1, Phase: holdfast.Halted, Reason: "exited with code 3", Started: servertest.Epoch,
		}},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: web("web:1", 1)})
	v, err := a.Client.App(t.Context(), "shop")
	check(t, err)
	for name, tt := range map[string]struct {
		before []api.ServiceBaseline
		want   []api.RolloutFailure
	}{
		"new":       {nil, []api.RolloutFailure{{Service: "web", Message: "service web failed: exited with code 3"}}},
		"unchanged": {v.Baseline(), nil},
	} {
		var got api.RolloutStatus
		for got, err = range a.Client.WatchRollout(t.Context(), "shop", api.RolloutRequest{Before: tt.before}) {
			break
		}
		check(t, err)
		if !got.Done || !slices.Equal(got.Failures, tt.want) {
			t.Errorf("%s: done %v, failures %+v; want %+v", name, got.Done, got.Failures, tt.want)
		}
	}
}

// The baseline of a large app passes a listener with the header limit of a node's cluster port.
func TestWatchRolloutOfALargeApp(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.App{Name: "shop"},
		&holdfast.Service{App: "shop", Name: "web", Release: 1, Rollout: holdfast.Rollout{To: 1, Phase: holdfast.Halted, Started: servertest.Epoch}},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: web("web:1", 1)})
	v, err := a.Client.App(t.Context(), "shop")
	check(t, err)
	port := httptest.NewUnstartedServer(&httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: "agent"}) },
		Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", a.Socket) }},
	})
	port.Config.MaxHeaderBytes = 64 << 10
	port.Start()
	defer port.Close()
	c := api.NewClient("node", func(context.Context) (net.Conn, error) { return net.Dial("tcp", port.Listener.Addr().String()) })
	defer c.Close()
	for _, services := range []int{200, 2000} {
		before := v.Baseline()
		for i := range services {
			before = append(before, api.ServiceBaseline{Name: fmt.Sprint("service-", i), Release: 1, Desired: 1, Started: servertest.Epoch})
		}
		for got, err := range c.WatchRollout(t.Context(), "shop", api.RolloutRequest{Before: before}) {
			if err != nil || !got.Done || len(got.Failures) > 0 {
				t.Errorf("%d services: done %v, failures %+v, %v", services, got.Done, got.Failures, err)
			}
			break
		}
	}
}
