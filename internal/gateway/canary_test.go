package gateway

import (
	"net/http"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// canary starts a canary rollout of release 2.
func (r *rig) canary(port uint16, c *holdfast.Canary) {
	r.deploy(2, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Host: "a.test"}}})
	r.update(func(s *store.Snapshot, tx *store.Tx) {
		was, _ := s.Services.Get("shop/web")
		svc := *was
		svc.Stable, svc.Rollout = 1, holdfast.Rollout{From: 1, To: 2, Phase: holdfast.Rolling, Canary: c}
		tx.Put(&svc)
	})
}

func (r *rig) settled() {
	r.t.Helper()
	r.eventually("the newest table", func() bool { return r.gw.Table().Revision == r.store.Snapshot().Revision })
}

func TestCanaryServesAPartOfTheClients(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Host: "a.test"}}})
		r.serve(1, port, text("stable"))
		r.canary(port, &holdfast.Canary{Header: "X-Canary", Cookie: "canary"})
		canary := r.serve(2, port, text("canary"))
		r.settled()
		for _, c := range []struct{ header, want string }{
			{"X-Other: 1", "stable"},
			{"X-Canary: 1", "canary"},
			{"X-Canary: never", "stable"},
			{"X-Canary: never\r\nCookie: canary=1", "stable"},
			{"Cookie: canary=1", "canary"},
			{"Cookie: canary=never", "stable"},
		} {
			for range 5 {
				if resp, body := r.ask("GET /", c.header); resp.StatusCode != 200 || body != c.want {
					t.Errorf("%s: %d %q, want %q", c.header, resp.StatusCode, body, c.want)
				}
			}
		}
		canary.stop() // it refuses connections, so the stable release responds
		if resp, body := r.ask("GET /", "X-Canary: 1"); resp.StatusCode != 200 || body != "stable" {
			t.Errorf("without the canary: %d %q", resp.StatusCode, body)
		}
		canary.remove()
		r.settled()
		if resp, body := r.ask("POST /", "X-Canary: 1", "Content-Length: 0"); resp.StatusCode != 200 || body != "stable" {
			t.Errorf("when it is gone: %d %q", resp.StatusCode, body)
		}
	})
}

// A client's address pins it to one release while the canary runs.
func TestOneClientSeesOneRelease(t *testing.T) {
	r, port := newRig(t, nil), testenv.Port(t)
	r.deploy(1, holdfast.Spec{Routes: []holdfast.Route{{Port: port, Host: "a.test"}}})
	r.serve(1, port, text("stable"))
	r.canary(port, &holdfast.Canary{Percent: 50})
	r.serve(2, port, text("canary"))
	r.settled()
	_, first := r.ask("GET /")
	for range 20 {
		if resp, body := r.ask("GET /"); resp.StatusCode != http.StatusOK || body != first {
			t.Fatalf("%d %q, before %q", resp.StatusCode, body, first)
		}
	}
}
