package output

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestBoard draws a rollout with everything that can be on it.
func TestBoard(t *testing.T) {
	agent := servertest.Start(t)
	clitest.Trouble(t, agent)
	v := clitest.Rollout(t, agent, "arcade").App
	now := servertest.Epoch.Add(90 * time.Second)
	b := &board{title: "arcade", started: servertest.Epoch, view: &v, jobs: []*job{
		{name: "build api", detail: "step 3 of 9", started: servertest.Epoch},
		{name: "pull nginx:1.27", detail: "download", current: 6 << 20, total: 24 << 20, started: servertest.Epoch},
		{name: "pull old:1", detail: "24 MiB", started: servertest.Epoch, finished: servertest.Epoch.Add(4 * time.Second)},
		{name: "pull none:1", started: servertest.Epoch, finished: servertest.Epoch.Add(time.Second), err: errors.New("no such image")},
	}}
	clitest.Golden(t, "board.txt", strings.Join(b.lines(Style{}, now, 2, 100, 40), "\n")+"\n")
	small := b.lines(Style{On: true}, now, 2, 30, 6)
	if len(small) != 5 || !strings.Contains(small[4], "more lines") {
		t.Errorf("on a small terminal: %q", small)
	}
	for _, line := range small {
		if displayWidth(line) > 30 {
			t.Errorf("too wide: %q", line)
		}
	}
}

func TestProgressLogOmitsQuickSteps(t *testing.T) {
	var log strings.Builder
	now := time.Unix(0, 0)
	l := &Progress{w: &log, now: func() time.Time { return now }, told: map[string]string{}, held: map[string]time.Time{}, view: board{started: now}}
	for _, step := range []struct {
		after  time.Duration
		status holdfast.Status
	}{
		{0, holdfast.Status{State: holdfast.Preparing}},
		{time.Second, holdfast.Status{State: holdfast.Starting, Reason: "starting"}},
		{routineDelay, holdfast.Status{State: holdfast.Starting, Reason: "starting: creating the database"}},
		{time.Second, holdfast.Status{State: holdfast.Starting, Reason: "starting"}},
		{routineDelay, holdfast.Status{State: holdfast.Starting, Reason: "starting"}},
		{time.Second, holdfast.Status{State: holdfast.Failed, ExitCode: 1}},
	} {
		now = now.Add(step.after)
		var s api.ServiceView
		s.Name, s.Desired, s.Verdict.State, s.Replicas = "db", 1, api.VerdictPending, make([]api.ReplicaView, 1)
		s.Replicas[0].ID, s.Replicas[0].Slot, s.Replicas[0].Release, s.Replicas[0].Status = "r", 1, 1, step.status
		l.update(func(b *board) { b.view = &api.AppView{Services: []api.ServiceView{s}} })
	}
	clitest.Golden(t, "progress-log.txt", log.String())
}

func TestAServiceLineNamesTheReplicaThatIsWaitedFor(t *testing.T) {
	replica := func(slot, release int, desired holdfast.Desired, status holdfast.Status) (r api.ReplicaView) {
		r.Slot, r.Release, r.Desired, r.Status = slot, release, desired, status
		return r
	}
	ready := replica(1, 2, holdfast.Run, holdfast.Status{State: holdfast.Running, Ready: true})
	failedEarlier := replica(2, 1, holdfast.Run, holdfast.Status{State: holdfast.Failed, ExitCode: 9})
	stopping := replica(3, 1, holdfast.Stop, holdfast.Status{State: holdfast.Stopping})
	failed := replica(4, 2, holdfast.Run, holdfast.Status{State: holdfast.Failed, ExitCode: 1})
	probed := replica(5, 2, holdfast.Run, holdfast.Status{State: holdfast.Starting, Reason: "GET / gave 503"})
	for want, replicas := range map[string][]api.ReplicaView{
		"":                               {ready, failedEarlier},
		"web.3 stopping":                 {ready, failedEarlier, stopping},
		"web.4 failed: exit code 1":      {ready, stopping, failed},
		"web.5 starting: GET / gave 503": {ready, probed, stopping, failed},
	} {
		var s api.ServiceView
		s.Name, s.Release, s.Replicas = "web", 2, replicas
		if got := awaited(Style{}, &s); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
