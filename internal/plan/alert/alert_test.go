package alert

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var now = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// world is a healthy node with one service of one replica.
type world struct {
	node    holdfast.NodeStatus
	health  holdfast.NodeHealth
	svc     holdfast.Service
	spec    holdfast.Spec
	replica holdfast.Replica
	status  holdfast.Status
	more    []any
}

func snapshot(change func(*world)) *store.Snapshot {
	w := &world{
		node: holdfast.NodeStatus{Node: "1"}, health: holdfast.NodeHealth{Node: "1"},
		svc:     holdfast.Service{App: "shop", Name: "web", Release: 1, Stable: 1},
		spec:    holdfast.Spec{Mode: holdfast.Replicated, Replicas: 1},
		replica: holdfast.Replica{ID: "r", App: "shop", Service: "web", Release: 1, Node: "1", Desired: holdfast.Run},
		status:  holdfast.Status{ID: "r", State: holdfast.Running, Ready: true},
	}
	change(w)
	return store.NewSnapshot(1, append(w.more, &w.node, &w.health, &w.svc, &w.replica, &w.status, &holdfast.Node{ID: "1", Name: "n1"},
		&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Name: "shop_data", Snapshots: &holdfast.SnapshotPolicy{}}}},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: w.spec})...)
}

func (w *world) database() *holdfast.Database {
	db := &holdfast.Database{
		App: "shop", Service: "web", Volume: "shop_data", Primary: "1", Replica: "r", Open: true, Protected: true,
		Members: []holdfast.DatabaseMember{{Node: "1"}, {Node: "2"}},
	}
	w.spec.Database, w.more = &holdfast.DatabaseSpec{}, append(w.more, db)
	return db
}

func with(record any) func(*world) { return func(w *world) { w.more = append(w.more, record) } }

func TestFiring(t *testing.T) {
	earlier, year := now.Add(-time.Hour), holdfast.Duration(365*24*time.Hour)
	for _, tt := range []struct {
		name   string
		change func(*world)
		want   string // "!" marks a critical alert, and "@" its app
	}{
		{"healthy", func(*world) {}, ""},
		{"suspect node", func(w *world) { w.node.Liveness = holdfast.Suspect }, ""},
		{"dead node", func(w *world) { w.node.Liveness, w.health.DiskLow = holdfast.Dead, true }, "NodeDead! ServiceDown!@shop DiskNearlyFull"},
		{"degraded node", func(w *world) { w.node.Degraded.Reason = "read-only" }, "NodeDegraded"},
		{"broken path", func(w *world) { w.node.Unreachable, w.more = []string{"2"}, []any{&holdfast.Node{ID: "2"}} }, "NetworkPartition!"},
		{"path to a dead and an unknown node", func(w *world) {
			w.node.Unreachable, w.more = []string{"2", "3"}, []any{&holdfast.Node{ID: "2"}, &holdfast.NodeStatus{Node: "2", Liveness: holdfast.Dead}}
		}, "NodeDead!"},
		{"evicted node", func(w *world) {
			w.node.Liveness, w.node.Evicted, w.node.Degraded = holdfast.Dead, true, holdfast.Degradation{Reason: "hung", Severe: true}
		}, "NodeDegraded! ServiceDown!@shop"},
		{"maintenance", func(w *world) { w.node.Liveness, w.node.Drained, w.svc.Stopped = holdfast.Dead, true, true }, "NodeDead"},
		{"first deploy", func(w *world) { w.status.Ready, w.svc.Stable = false, 0 }, ""},
		{"starting", func(w *world) { w.status.Ready, w.status.State, w.replica.Created = false, holdfast.Starting, now }, ""},
		{"never ready", func(w *world) { w.status.Ready, w.status.State, w.replica.Created = false, holdfast.Starting, earlier }, "ServiceDown!@shop"},
		{"finished", func(w *world) { w.status.Ready, w.status.State = false, holdfast.Stopped }, ""},
		{"scaled to zero", func(w *world) { w.status.Ready, w.svc.Scale = false, new(0) }, ""},
		{"one crash", func(w *world) { w.svc.Backoff.Failures = 1 }, ""},
		{"crash loop", func(w *world) {
			w.status.Ready, w.svc.Backoff = false, holdfast.Backoff{Failures: 5, Lost: true, Reason: strings.Repeat("\x1b[2J\n", 999)}
		}, "CrashLoop!@shop"},
		{"no capacity", func(w *world) { w.spec.Replicas, w.svc.Backoff.NoCapacity = 2, true }, "ServiceBlocked@shop"},
		{"rollback", func(w *world) { w.svc.Rollout = holdfast.Rollout{Phase: holdfast.RolledBack, Changed: now} }, "RolledBack@shop"},
		{"old rollback", func(w *world) { w.svc.Rollout = holdfast.Rollout{Phase: holdfast.RolledBack, Changed: earlier} }, ""},
		{"halted", func(w *world) { w.svc.Rollout.Phase = holdfast.Halted }, "RolloutHalted@shop"},
		{"completed failover", func(w *world) { w.database().FailedOver = now.Add(-time.Second) }, "DatabaseFailover@shop"},
		{"old failover", func(w *world) { w.database().FailedOver = earlier }, ""},
		{"no primary", func(w *world) { w.database().Open = false }, "DatabaseDown!@shop"},
		{"new database", func(w *world) { w.database().Open, w.svc.Stable = false, 0 }, ""},
		{"blocked commits", func(w *world) { w.database().Alone = now }, "DatabaseDown!@shop"},
		{"a standby at risk", func(w *world) { w.database().Risk = "replay is stuck" }, "DatabaseUnprotected@shop"},
		{"unprotected", func(w *world) { w.database().Protected = false }, "DatabaseUnprotected@shop"},
		{"database backup", func(w *world) {
			w.database()
			w.status.Database = &holdfast.MemberStatus{Backup: holdfast.BackupStatus{Error: "denied"}}
		}, "DatabaseBackupFailed@shop"},
		{"cluster backup", func(w *world) { w.health.BackupError = "denied" }, "ClusterBackupFailed"},
		{"snapshot", with(&holdfast.Backup{Volume: "shop_data", Node: "1", Failed: "full"}), "VolumeBackupFailed@shop"},
		{"upload", with(&holdfast.Backup{Volume: "shop_data", Node: "1", UploadFailed: "denied"}), "VolumeBackupFailed@shop"},
		{"unscheduled snapshot", with(&holdfast.Backup{Volume: "shop_old", Node: "1", Failed: "full"}), ""},
		{"missing volume", with(&holdfast.VolumeBinding{Volume: "shop_data", Node: "1", Missing: true}), "VolumeMissing!@shop"},
		{"volume failover", with(&holdfast.VolumeBinding{Volume: "shop_data", Node: "1", Lost: "a minute", Since: now}), "VolumeFailover!@shop"},
		{"volume move", with(&holdfast.VolumeBinding{Volume: "shop_data", Node: "1", Epoch: 1, Since: now}), ""},
		{"expired route", func(w *world) {
			r := holdfast.Route{Host: "A.test", TLS: &holdfast.TLS{}}
			w.spec.Routes, w.health.HostsExpire = []holdfast.Route{r, r}, map[string]time.Time{"a.test": earlier}
		}, "CertificateExpiring!@shop"},
		{"old credential", with(&holdfast.Principal{Identity: "user/p", Role: holdfast.RoleMetrics, Lifetime: year, Until: now.AddDate(0, 0, 13)}), "CertificateExpiring"},
		{"good credential", with(&holdfast.Principal{Identity: "user/p", Role: holdfast.RoleMetrics, Lifetime: year, Until: now.AddDate(0, 0, 15)}), ""},
		{"webhook", with(&holdfast.Webhook{Name: "ops", Outbox: holdfast.Outbox{Error: "refused"}}), "WebhookFailing"},
	} {
		var got []string
		for _, a := range Firing(snapshot(tt.change), now) {
			got = append(got, strings.TrimSuffix(a.Name+map[holdfast.Severity]string{critical: "!"}[a.Severity]+"@"+a.App, "@"))
			if strings.ContainsAny(a.Summary, "\n\x1b") || len([]rune(a.Summary)) > maxSummary {
				t.Errorf("%s: the summary is %q", tt.name, a.Summary)
			}
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestRestartsAreCountedDuringABackoff(t *testing.T) {
	snap := snapshot(func(w *world) {
		w.replica.Desired, w.replica.Restarts = holdfast.Stop, 8
		w.more = append(w.more, &holdfast.Replica{ID: "earlier", App: "shop", Service: "web", Release: 1, Restarts: 7})
	})
	if c := plan.Census(snap)[0]; c.Restarts != 8 || c.Ready != 0 {
		t.Errorf("counted %+v", c)
	}
}

func BenchmarkFiring(b *testing.B) {
	snap := snapshot(func(w *world) {
		for i := range 5000 {
			r, st := w.replica, w.status
			r.ID, st.ID = fmt.Sprint("shop-web-", i), fmt.Sprint("shop-web-", i)
			w.more = append(w.more, &r, &st)
		}
	})
	for b.Loop() {
		Firing(snap, now)
	}
}

// Each character is 5 s: x while the alert fires, and | for a new leader. F and R are notifications.
func TestEnqueue(t *testing.T) {
	for _, tt := range []struct{ name, timeline, want string }{
		{NodeDead, ".x..x", ".FR.F"},
		{NodeDead, "x|xx|.", "F|..|R"},
		{ServiceDown, "xx.xxx.", "......."},
		{ServiceDown, "xxxx..x....", "...F.....R."},
		{ServiceDown, "xxxx|..x|....", "...F|...|...R"},
		{WebhookFailing, "xxxxx", "....."},
	} {
		var tracker Tracker
		var o holdfast.Outbox
		got := []byte(strings.ReplaceAll(tt.timeline, "x", "."))
		for i, c := range tt.timeline {
			var firing []holdfast.Alert
			switch c {
			case '|':
				tracker = Tracker{}
				continue
			case 'x':
				firing = []holdfast.Alert{{Name: tt.name, Object: "ops", Summary: fmt.Sprint(i)}}
			}
			tracker.Observe(firing, now.Add(time.Duration(i)*5*time.Second))
			if next, due := tracker.Enqueue("ops", o); due {
				got[i], o = strings.ToUpper(string(next.Queue[0].Status))[0], Delivered(next, next.Queue, now)
			}
		}
		if string(got) != tt.want {
			t.Errorf("%s %s: got %s, want %s", tt.name, tt.timeline, got, tt.want)
		}
	}
}

func TestOutboxIsBounded(t *testing.T) {
	var tracker Tracker
	var o holdfast.Outbox
	for round := range 5 {
		var firing []holdfast.Alert
		for i := range 1000 {
			firing = append(firing, holdfast.Alert{Name: RolloutHalted, Service: fmt.Sprint(round, i)})
		}
		tracker.Observe(append(firing, holdfast.Alert{Name: NodeDead}), now.Add(time.Duration(round)*time.Second))
		o, _ = tracker.Enqueue("ops", o)
	}
	if len(o.Firing) != maxPerName+1 || len(o.Queue) != maxQueue || o.Dropped != 9*maxPerName+1-maxQueue {
		t.Errorf("%d firing, %d queued, %d dropped", len(o.Firing), len(o.Queue), o.Dropped)
	}
}

func TestReplicatedVolume(t *testing.T) {
	type state struct {
		holdfast.ReplicatedVolume
		primary, standby holdfast.VolumeCopy
		move             holdfast.Move
	}
	for want, change := range map[string]func(*state){
		"[]": func(*state) {},
		"to force it: `force`": func(s *state) {
			s.Open, s.Remedies = false, []holdfast.DatabaseRemedy{{When: "to force it", Command: "force"}}
		},
		"has no standby":       func(s *state) { s.Alone = now },
		"one node only":        func(s *state) { s.Protected = false },
		"fail over: slow":      func(s *state) { s.Risk = "slow" },
		"failed over":          func(s *state) { s.FailedOver = now },
		"not mounted: no loop": func(s *state) { s.primary.Mount.Error = "no loop" },
		"81% full":             func(s *state) { s.primary.Mount = holdfast.VolumeMount{Used: 81, Size: 100} },
		"free disk space":      func(s *state) { s.primary.Mount = holdfast.VolumeMount{Used: 81, Size: 100, Limited: true} },
		"81% of its inodes":    func(s *state) { s.primary.Mount.InodePercent = 81 },
		"has failed: no space": func(s *state) {
			s.move = holdfast.Move{Kind: holdfast.MoveToReplicated, Volumes: []string{"v"}, Phase: holdfast.MoveFailed, Reason: "no space", Ended: now}
		},
		"problem: corrupt":  func(s *state) { s.standby.Warning = "corrupt" },
		"1 of the 3 copies": func(s *state) { s.standby.State = holdfast.MemberCatchingUp },
	} {
		s := state{primary: holdfast.VolumeCopy{Volume: "v", Node: "1"}, standby: holdfast.VolumeCopy{Volume: "v", Node: "2"}}
		s.Database = holdfast.Database{Volume: "v", Primary: "1", Open: true, Protected: true, Members: []holdfast.DatabaseMember{{Node: "1"}, {Node: "2"}}}
		s.Replication.Replicas, s.standby.State = 3, holdfast.MemberStandby
		change(&s)
		snap := store.NewSnapshot(1, &s.ReplicatedVolume, &s.primary, &s.standby, &s.move,
			&holdfast.Node{ID: "1"}, &holdfast.Node{ID: "2"}, &holdfast.VolumeBinding{Volume: "v", Node: "1", Replicated: s.move.Ended.IsZero()})
		if got := fmt.Sprint(Firing(snap, now)); !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
}
