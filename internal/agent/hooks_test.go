package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/fake"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// An agent that is upgraded during the second of three hooks neither kills nor repeats any.
func TestAHookOutlivesItsAgent(t *testing.T) {
	const all, two = "web-1.pre0 web-1.pre1 web-1.pre2 web-1", "web-1.pre0 web-1.pre1"
	for name, tc := range map[string]struct {
		away            time.Duration
		code            int
		desired         holdfast.Desired
		state           holdfast.State
		reason, started string
	}{
		"it still runs":          {time.Second, 0, holdfast.Run, holdfast.Running, "", all},
		"it has ended":           {time.Hour, 0, holdfast.Run, holdfast.Running, "", all},
		"it has failed":          {time.Hour, 4, holdfast.Run, holdfast.Failed, "2 (migrate): exited with code 4", two},
		"its replica is to stop": {time.Second, 0, holdfast.Stop, holdfast.Stopped, "", two},
	} {
		script := func(_ int, spec container.Spec) fake.Behaviour {
			if spec.ID == "web-1.pre1" {
				return fake.Behaviour{Exits: true, ExitAfter: time.Minute, ExitCode: tc.code}
			}
			return fake.Behaviour{Exits: spec.ID != "web-1", ExitAfter: time.Millisecond}
		}
		t.Run(name, func(t *testing.T) {
			inBubble(t, script, func(l *lab) {
				l.spec.Hooks.PreStart = []holdfast.Hook{{Command: []string{"dump"}}, {Command: []string{"migrate"}}, {Command: []string{"seed"}}}
				l.deploy("web-1")
				l.stop()
				if phase := l.phase("web-1.pre1"); phase != container.Running || !l.status("web-1").Hook {
					l.t.Fatalf("without an agent the hook is %q, its replica %+v", phase, l.status("web-1"))
				}
				l.change("web-1", func(r *holdfast.Replica) { r.Desired = tc.desired })
				time.Sleep(tc.away) // the bubble's clock
				l.start()
				time.Sleep(time.Minute)
				l.settle()
				l.wantStatus("web-1", tc.state, tc.state == holdfast.Running, tc.reason)
				if got := strings.Join(l.network.order, " "); got != tc.started {
					l.t.Errorf("started were %s, want %s", got, tc.started)
				}
				if phase := l.phase("web-1.pre1"); phase != "" || !l.network.released[l.network.connected["web-1.pre1"]] {
					l.t.Errorf("the hook is left: %q", phase)
				}
			})
		})
	}
}
