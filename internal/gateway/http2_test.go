package gateway

import (
	"io"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// TestConformsToHTTP2 runs all of h2spec in strict mode, in cleartext and over TLS.
func TestConformsToHTTP2(t *testing.T) {
	r, port := newTLSRig(t, func(*Config) {}), testenv.Port(t)
	r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{
		{Port: port}, {Host: "localhost", Port: port, TLS: &holdfast.TLS{From: holdfast.CertLocal}},
	}})
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if _, err := io.Copy(io.Discard, req.Body); err == nil { // an earlier response would end the stream that is to be reset
			io.WriteString(w, "hello")
		}
	}))
	for name, addr := range map[string]string{"clear text": r.addr, "TLS": r.secure} {
		t.Run(name, func(t *testing.T) {
			host, port, _ := net.SplitHostPort(addr) // in cleartext, avoid localhost, which redirects to HTTPS
			if name == "TLS" {
				host = "localhost"
			}
			number, _ := strconv.Atoi(port)
			conf := &config.Config{
				Host: host, Port: number, Path: "/", Timeout: 20 * time.Second, MaxHeaderLen: 4000, Strict: true,
				TLS: name == "TLS", Insecure: true,
			}
			passed := 0
			for _, group := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
				group.Test(conf)
				passed += group.PassedCount
				report(t, group, conf.TLS)
			}
			if passed < 140 {
				t.Errorf("only %d tests passed", passed)
			}
		})
	}
}

// report reports the tests that failed or were not run.
func report(t *testing.T, group *spec.TestGroup, secure bool) {
	for _, test := range group.Tests {
		switch {
		case !secure && test.Desc == "Sends invalid connection preface":
			// In cleartext the port also serves HTTP/1.1, so this gets a 400.
		case test.Result == nil || test.Result.Skipped:
			t.Errorf("%s: %s: not run", group.Name, test.Desc)
		case test.Result.Failed:
			t.Errorf("%s: %s: %v", group.Name, test.Desc, test.Result.Error)
		}
	}
	for _, sub := range group.Groups {
		report(t, sub, secure)
	}
}
