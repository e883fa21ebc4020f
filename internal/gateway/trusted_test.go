package gateway

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// All requests of a peer share one connection, as behind a real load balancer.
func TestTrustedProxies(t *testing.T) {
	const proxy, stranger = "127.7.0.1", "127.8.0.1"
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newTLSRig(t, engine), testenv.Port(t)
		r.update(func(_ *store.Snapshot, tx *store.Tx) { tx.Put(&holdfast.Ingress{TrustedProxies: proxies}) })
		spec := secureSpec(port, local())
		spec.Routes = append(spec.Routes,
			holdfast.Route{Host: "allow.test", Port: port, Allow: []string{"198.51.100.1"}},
			holdfast.Route{Host: "limit.test", Port: port, RateLimit: &holdfast.RateLimit{Requests: 1, Burst: 1, Per: holdfast.Duration(time.Hour)}},
		)
		r.deploy(1, spec)
		r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header["X-Forwarded-For"], r.Header["X-Forwarded-Proto"])
		}))
		clients := map[string]*http.Client{proxy: r.rig.client(), stranger: r.rig.client()}
		for peer, c := range clients {
			c.Transport.(*http.Transport).DialContext = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(peer)}}).DialContext
		}
		for _, c := range []struct{ peer, host, hops, proto, want string }{
			{proxy, "plain.test", "198.51.100.1", "https", "200 [198.51.100.1] [https]"},
			{proxy, "plain.test", "", "", "200 [127.7.0.1] [http]"},
			{proxy, "plain.test", "192.0.2.1\n2001:db8::1, 127.7.0.9", "http", "200 [2001:db8::1] [http]"},
			{stranger, "plain.test", "198.51.100.1", "https", "200 [127.8.0.1] [http]"},
			{proxy, "allow.test", "198.51.100.1", "https", "200 [198.51.100.1] [https]"},
			{proxy, "allow.test", "198.51.100.1, 192.0.2.1", "", "403"},
			{proxy, "plain.test", "unknown", "", "200 [0.0.0.0] [http]"},
			{stranger, "allow.test", "198.51.100.1", "", "403"},
			{proxy, "limit.test", "198.51.100.1", "", "200"},
			{proxy, "limit.test", "198.51.100.2", "", "200"},
			{proxy, "limit.test", "198.51.100.2", "", "429"},
			{proxy, "shop.test", "198.51.100.1", "https", "200 [198.51.100.1] [https]"},
			{proxy, "shop.test", "198.51.100.1", "http", "308 https://shop.test/"},
			{stranger, "shop.test", "198.51.100.1", "https", "308 https://shop.test:"},
		} {
			req, _ := http.NewRequest(http.MethodGet, "http://"+r.addr, nil)
			req.Host, req.Header = c.host, http.Header{"X-Forwarded-For": strings.Split(c.hops, "\n"), "X-Forwarded-Proto": {c.proto}}
			resp, err := clients[c.peer].Do(req)
			body := read(t, resp, err)
			if got := fmt.Sprintf("%d %s%s", resp.StatusCode, resp.Header.Get("Location"), body); !strings.HasPrefix(got, c.want) {
				t.Errorf("%q: got %q", c, got)
			}
		}
	})
}
