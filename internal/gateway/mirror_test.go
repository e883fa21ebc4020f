package gateway

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// mirrored is a rig whose route mirrors all requests to a service served by h.
func mirrored(t *testing.T, engine func(*Config), h http.Handler) *rig {
	port := testenv.Port(t)
	r := newRig(t, engine)
	r.putService("shadow", port, h)
	r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{
		Port: port, PathPrefix: "/api", Strip: true, RequestHeaders: &holdfast.HeaderEdits{Set: map[string]string{"X-Edit": "1"}},
		Mirror: &holdfast.Mirror{Service: "shadow", Port: port, Percent: 100},
	}}})
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		fmt.Fprintf(w, "real %d %s", len(body), req.Header.Get("X-Holdfast-Mirror"))
	}))
	return r
}

func (r *rig) mirrors() (done, missed uint64) {
	view := r.gw.set.View()
	return view.Backend(view.Table.Routes[0]).Mirror.Counts()
}

func TestMirrorGetsCopies(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		got := make(chan string, 8)
		r := mirrored(t, engine, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			got <- fmt.Sprintf("%s %s %s %s %s %s %s", req.Method, req.RequestURI, req.Host, req.Header.Get("X-Edit"),
				req.Header.Get("X-Holdfast-Mirror"), req.Header.Get("X-Forwarded-For"), body)
			http.Error(w, "never seen", http.StatusInternalServerError)
		}))
		for _, c := range []struct{ line, header, real, want string }{
			{"GET /api/a?b=c", "", "real 0 ", "GET /a?b=c a.test 1 web 127.0.0.1 "},
			{"POST /api/x", "Content-Length: 0", "real 0 ", "POST /x a.test 1 web 127.0.0.1 "},
			{"POST /api/x", "Content-Length: 5\r\n\r\nhello", "real 5 ", "POST /x a.test 1 web 127.0.0.1 hello"},
		} {
			header := []string{}
			if c.header != "" {
				header = append(header, c.header)
			}
			if resp, body := r.ask(c.line, header...); resp.StatusCode != 200 || body != c.real {
				t.Errorf("%s: %d %q", c.line, resp.StatusCode, body)
			}
			if copied := <-got; copied != c.want {
				t.Errorf("%s: copy %q, want %q", c.line, copied, c.want)
			}
		}
		r.eventually("three copies counted", func() bool { done, missed := r.mirrors(); return done == 3 && missed == 0 })
	})
}

// This holds both with Content-Length and with chunked encoding.
func TestLongBodiesAreNotMirrored(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r := mirrored(t, engine, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a long body was copied") }))
		long := strings.Repeat("x", 64<<10+1)
		for _, body := range []io.Reader{strings.NewReader(long), io.MultiReader(strings.NewReader(long))} {
			resp, err := r.client().Post("http://"+r.addr+"/api/", "text/plain", body)
			if err != nil {
				t.Fatal(err)
			}
			text, _ := io.ReadAll(resp.Body)
			resp.Body.Close()
			if resp.StatusCode != 200 || string(text) != "real 65537 " {
				t.Errorf("%d %q", resp.StatusCode, text)
			}
		}
		r.eventually("two are missed", func() bool { done, missed := r.mirrors(); return done == 0 && missed == 2 })
	})
}

// Clients still get responses, and the number of pending mirrored requests is limited.
func TestMirrorThatHangs(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		hang := make(chan struct{})
		reg := prometheus.NewRegistry()
		r := mirrored(t, func(c *Config) { engine(c); c.Metrics = reg }, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-hang }))
		defer close(hang)
		const over = 6
		for range upstream.MirrorMax + over {
			if resp, body := r.ask("GET /api/"); resp.StatusCode != 200 || body != "real 0 " {
				t.Fatalf("%d %q", resp.StatusCode, body)
			}
		}
		if done, missed := r.mirrors(); done != 0 || missed < over {
			t.Errorf("%d answered, %d missed, want 0 and at least %d", done, missed, over)
		}
		if !exposes(t, reg, "holdfast_gateway_unmirrored_total") {
			t.Error("the metric does not tell")
		}
	})
}

// The route works as if it had no mirror.
func TestMirrorThatIsGone(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Mirror: &holdfast.Mirror{Service: "shadow", Port: port, Percent: 100}}}})
		r.serve(1, port, text("real"))
		if resp, body := r.ask("GET /"); resp.StatusCode != 200 || body != "real" {
			t.Errorf("%d %q", resp.StatusCode, body)
		}
		r.eventually("it is missed", func() bool { done, missed := r.mirrors(); return done == 0 && missed == 1 })
	})
}

func exposes(t *testing.T, reg *prometheus.Registry, name string) bool {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return true
		}
	}
	return false
}
