package drill

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/pkg/api"
)

// chooseTarget determines the request that the drill uses as load.
func chooseTarget(ctx context.Context, cli *command.CLI, d *drill, victim api.ReplicaView) error {
	if d.url != "" {
		return nil
	}
	routes, err := cli.API().Routes(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(routes, func(r api.RouteView) bool { return r.App == victim.App && r.Service == victim.Service })
	if i < 0 {
		return nil
	}
	address, path := "127.0.0.1", cmp.Or(routes[i].Route.PathPrefix, "/")
	if cli.IsRemote() {
		address = cli.ServiceHost(ctx)
	}
	d.host = cmp.Or(d.host, routes[i].Route.Host)
	name := (&url.URL{Host: d.host}).Hostname()
	if !requiresTLS(routes, name) {
		d.url = "http://" + address + path
		return nil
	}
	// Port 80 would redirect to the host's name, which may resolve to another machine or to none.
	info, err := cli.API().Info(ctx)
	if err != nil {
		return err
	}
	d.url = "https://" + net.JoinHostPort(address, cli.HTTPSPort(ctx, info.Node)) + path
	d.tls = &tls.Config{ServerName: name, InsecureSkipVerify: true} //nolint:gosec // the load has no secrets, and the issuer may be the cluster's own CA
	return nil
}

// requiresTLS reports whether the gateway serves host only over TLS. One route with TLS decides that for all routes of a host.
func requiresTLS(routes []api.RouteView, host string) bool {
	_, domain, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(routes, func(r api.RouteView) bool {
		return r.Route.TLS != nil && slices.Contains([]string{host, "*." + domain, ""}, r.Route.Host)
	})
}

// request returns the function that sends one request of the load.
func (d drill) request() func(context.Context) error {
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 256, TLSClientConfig: d.tls}}
	return load.Get(client, d.url, http.Header{"Host": {d.host}})
}
