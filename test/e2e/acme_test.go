package e2e

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"github.com/miekg/dns"

	"github.com/holdfast/holdfast/internal/store/etcd/etcdtest"
	"github.com/holdfast/holdfast/test/netlab"
)

// Three nodes are behind one name with round-robin DNS. Pebble validates each challenge three times, so nodes that did not order
// the certificate must answer too. One certificate is issued, and all nodes serve it.
func TestThreeNodesShareOneACMECertificate(t *testing.T) {
	t.Parallel()
	s := netlab.ClusterOn(t, netip.MustParsePrefix("192.168.91.0/24"), 3)
	at := netip.MustParseAddr("192.168.91.200")
	s.AttachHost("hfacme", at)
	flags, issued := startPebble(t, at, roundRobinDNS(t, s.Nodes))
	first := s.Nodes[0]
	first.StartAgent(flags...)
	for _, n := range s.Nodes[1:] {
		n.StartAgent(append(joinFlags(t, first, "--role", "worker"), flags...)...)
		for file, shared := range map[string]bool{"gateway/gateway.key": true, "cluster/node.key": false} {
			if same := bytes.Equal(dataFile(t, first, file), dataFile(t, n, file)); same != shared {
				t.Errorf("%s has the same %s as %s: %t", n.Name, file, first.Name, same)
			}
		}
	}
	deploy(t, first, strings.Replace(serverApp(t, 1, "VERSION=one", ""), "route: {", "route: {host: shop.example.com, tls: auto, ", 1))
	served := map[string]bool{}
	for _, n := range s.Nodes {
		n.Eventually(2*time.Minute, n.Name+" serves a certificate", func() error {
			conn, err := tls.Dial("tcp", n.Address().String()+":443", &tls.Config{ServerName: "shop.example.com", InsecureSkipVerify: true})
			if err != nil {
				return err
			}
			defer conn.Close()
			leaf := conn.ConnectionState().PeerCertificates[0]
			served[string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leaf.Raw}))] = true
			return leaf.VerifyHostname("shop.example.com")
		})
	}
	if len(served) != 1 || issued.Load() != 1 {
		t.Errorf("%d certificates were issued, and the nodes serve %v", issued.Load(), served)
	}
}

// dataFile reads a file of a node's data directory.
func dataFile(t *testing.T, n *netlab.Node, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(n.DataDir(), name))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// startPebble runs an ACME server at an address of this machine. It returns the agent's flags for it, and a count of finalized orders.
func startPebble(t *testing.T, at netip.Addr, resolver string) (flags []string, issued *atomic.Int32) {
	t.Helper()
	os.Setenv("PEBBLE_VA_NOSLEEP", "1") // parallel tests cannot use t.Setenv; only Pebble reads these
	os.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	quiet, orders := log.New(io.Discard, "", 0), db.NewMemoryStore()
	issuer := ca.New(quiet, orders, "", "ecdsa", 0, 1, map[string]ca.Profile{"default": {}})
	front := wfe.New(quiet, orders, va.New(quiet, 80, 443, false, resolver, orders), issuer, []string{"pebble.test"}, false, false, 1, 1)
	certs := etcdtest.Certify(t, at.AsSlice())
	pair, err := tls.LoadX509KeyPair(certs.CertFile, certs.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	handler := front.Handler()
	issued = new(atomic.Int32)
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/finalize-order/") {
			issued.Add(1)
		}
		handler.ServeHTTP(w, r)
	}))
	srv.Listener.Close()
	if srv.Listener, err = net.Listen("tcp", at.String()+":0"); err != nil {
		t.Fatal(err)
	}
	srv.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return []string{"--acme-url", srv.URL + wfe.DirectoryPath, "--acme-ca", certs.CAFile, "--acme-email", "ops@example.com"}, issued
}

// roundRobinDNS returns the address of a DNS server that answers each query with the next node's address.
func roundRobinDNS(t *testing.T, nodes []*netlab.Node) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var turn atomic.Int32
	srv := &dns.Server{Listener: l, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		a := new(dns.Msg).SetReply(q)
		if q.Question[0].Qtype == dns.TypeA {
			n := nodes[int(turn.Add(1))%len(nodes)]
			a.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: n.Address().AsSlice()}}
		}
		_ = w.WriteMsg(a) // the client asks again
	})}
	go srv.ActivateAndServe()
	t.Cleanup(func() { srv.Shutdown() })
	return l.Addr().String()
}
