package drill

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestTargetOfARouteWithTLS(t *testing.T) {
	gateway := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "shop.test" || r.TLS.ServerName != "shop.test" {
			w.WriteHeader(http.StatusMisdirectedRequest)
		}
	}))
	defer gateway.Close()
	agent := servertest.Start(t)
	agent.Put(t, &holdfast.App{Name: "shop"}, &holdfast.Node{ID: "n1", Name: "n1", HTTPS: gateway.Listener.Addr().String()})
	for service, route := range map[string]holdfast.Route{
		"web":   {Host: "shop.test", PathPrefix: "/", TLS: &holdfast.TLS{}},
		"api":   {Host: "shop.test", PathPrefix: "/api"},
		"plain": {Host: "plain.test", PathPrefix: "/"},
	} {
		agent.Put(t, &holdfast.Service{App: "shop", Name: service, Release: 1, Last: 1},
			&holdfast.Release{App: "shop", Service: service, Number: 1, Spec: holdfast.Spec{Name: service, Routes: []holdfast.Route{route}}})
	}
	cli := &command.CLI{Env: command.Env{Getenv: func(string) string { return "" }}, SocketFlag: agent.Socket}
	defer cli.Close()
	for service, want := range map[string]string{"web": gateway.URL + "/", "api": gateway.URL + "/api", "plain": "http://127.0.0.1/"} {
		var d drill
		var victim api.ReplicaView
		victim.App, victim.Service = "shop", service
		if err := chooseTarget(t.Context(), cli, &d, victim); err != nil || d.url != want {
			t.Fatalf("%s: URL %q, error %v; want %s", service, d.url, err, want)
		}
		if service == "plain" {
			continue
		}
		if err := d.request()(t.Context()); err != nil {
			t.Errorf("%s: %v", service, err)
		}
	}
}
