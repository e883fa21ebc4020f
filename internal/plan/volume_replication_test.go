package plan_test

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// volumeWorld runs service app with the volumes data and logs. Its nodes obey at once, except for what tamper changes.
type volumeWorld struct {
	*scripted
	tamper func(*holdfast.VolumeCopy)
}

func newVolumeWorld(t *testing.T, nodes ...string) *volumeWorld {
	w := &volumeWorld{scripted: &scripted{world: newWorld(t), specs: map[string]holdfast.Spec{}}, tamper: func(*holdfast.VolumeCopy) {}}
	for _, n := range nodes {
		w.do("node " + n)
	}
	w.run("members a b c", "confirm", "service app kind=stateful order=stop-first volume=data volume=logs")
	return w
}

func (w *volumeWorld) deployCopies(copies int) {
	d := shop(w.specs["app"])
	d.Volumes = map[string]holdfast.Volume{}
	for _, key := range []string{"data", "logs"} {
		v := holdfast.Volume{Name: "shop_" + key}
		if copies > 1 {
			v.Replication = &holdfast.Replication{Replicas: copies, Size: holdfast.MinVolumeSize, Durability: holdfast.DurabilityRequired}
		}
		d.Volumes[key] = v
	}
	w.deploy(d)
	w.run("confirm")
}

// run runs script commands, and lets the cluster settle after each.
func (w *volumeWorld) run(commands ...string) {
	w.t.Helper()
	for _, command := range commands {
		w.do(command)
		for round, changed := 0, true; changed; round++ {
			if done := w.settle(); round == 100 {
				w.t.Fatalf("%s does not settle: %v", command, done)
			}
			changed = false
			for _, rv := range w.snap().ReplicatedVolumes.All("") {
				for _, m := range rv.Members {
					if c := w.reportOf(rv, m.Node); !w.snap().NodeStatus(m.Node).Dead() && !reflect.DeepEqual(c, w.snap().CopyOn(rv, m.Node)) {
						w.put(&c)
						changed = true
					}
				}
			}
		}
	}
}

func (w *volumeWorld) reportOf(rv *holdfast.ReplicatedVolume, node string) holdfast.VolumeCopy {
	c := holdfast.VolumeCopy{Volume: rv.Volume, ID: rv.ID, Node: node, Incarnation: node}
	c.State, c.Epoch, c.Position.Timeline = holdfast.MemberStandby, rv.Epoch, max(rv.Timeline, 1)
	switch {
	case rv.Phase == holdfast.DatabaseSealing:
		c.State = holdfast.MemberSealed
	case node == rv.Primary && rv.Phase == holdfast.DatabaseDemoting:
		c.State = holdfast.MemberDemoted
	case node == rv.Primary:
		c.State, c.SystemID, c.Lag, c.Mount.Mounted = holdfast.MemberPrimary, rv.ID, map[string]int64{}, true
		for _, m := range rv.Members {
			c.Lag[m.Node] = 0
		}
	}
	if m := w.snap().MoveOf(rv.Volume); m != nil && m.From == node {
		c.Mount.Move, c.Mount.Done = m.ID, m.Phase
	}
	w.tamper(&c)
	return c
}

// expect checks that the service runs on the primary of both volumes, and where their copies are.
func (w *volumeWorld) expect(primary, copies string) {
	w.t.Helper()
	for _, volume := range []string{"shop_data", "shop_logs"} {
		var nodes []string
		if rv := w.snap().ReplicatedVolume(volume); rv != nil && w.snap().IsReplicated(volume) {
			for _, m := range rv.Members {
				nodes = append(nodes, m.Node)
			}
		}
		if on := w.snap().BindingOn(volume, "").Node; on != primary || strings.Join(nodes, "") != copies {
			w.t.Fatalf("%s is on %s with copies on %v, want %s and %s", volume, on, nodes, primary, copies)
		}
	}
	if r := w.replica("app", 1); r.Node != primary || r.Desired != holdfast.Run {
		w.t.Fatalf("the service does not run on %s:\n%s", primary, w.ps())
	}
}

func TestLinkedVolumesMeetAfterAFailover(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c")
	w.deployCopies(3)
	w.expect("a", "abc")
	w.tamper = func(c *holdfast.VolumeCopy) {
		if c.Volume == "shop_data" && c.Node == "c" {
			c.Position.Offset++
		}
	}
	w.run("hear a dead")
	w.expect("c", "abc")
}

func TestCopiesSpreadOverZonesAndAreRebuilt(t *testing.T) {
	w := newVolumeWorld(t, "a zone=1", "b zone=1", "c zone=2", "d zone=3", "e zone=3")
	w.deployCopies(3)
	w.expect("a", "acd")
	w.run("hear d dead", "after 9m")
	w.expect("a", "acd")
	w.run("after 1m")
	w.expect("a", "ace")
	w.run("move shop_logs b")
	w.expect("b", "bce")
	w.deployCopies(2)
	w.expect("b", "bc")
}

func TestFailoverAvoidsANodeThatCannotMount(t *testing.T) {
	for after, tamper := range map[string]func(*holdfast.VolumeCopy){
		"after 0s": func(c *holdfast.VolumeCopy) { c.Risk = "the node has no /dev/fuse" },
		"after 1m": func(c *holdfast.VolumeCopy) {
			if c.Mount.Done != holdfast.MoveFinishing {
				c.Mount = holdfast.VolumeMount{Error: "no free loop device"}
			}
		},
	} {
		w := newVolumeWorld(t, "a", "b", "c")
		w.tamper = func(c *holdfast.VolumeCopy) {
			if c.Node == "b" {
				tamper(c)
			}
		}
		w.deployCopies(3)
		w.run("hear a dead", after)
		w.expect("c", "abc")
	}
}

func TestInterruptedConversionKeepsTheLocalVolume(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c")
	w.deployCopies(1)
	w.run("created")
	w.tamper = func(c *holdfast.VolumeCopy) { c.Mount.Done = holdfast.MoveCopying }
	w.deployCopies(3)
	if m := w.snap().MoveOf("shop_data"); m == nil || m.Phase != holdfast.MoveFinishing || len(m.Volumes) != 2 {
		t.Fatalf("the conversion is %+v", m)
	}
	w.run("hear a dead", "hear a back", "confirm", "hear a well")
	w.expect("a", "")
	w.tamper = func(*holdfast.VolumeCopy) {}
	w.run("after 1m")
	w.expect("a", "abc")
	w.deployCopies(1)
	w.expect("a", "")
}

func TestForcedPromotionNeedsTheOldPrimaryRemoved(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c", "d", "e")
	w.run("members d e", "confirm", "confirm")
	w.deployCopies(3)
	w.run("hear a,b dead", "after 1m")
	if _, err := plan.Recover(w.snap(), "shop_data", "c", false, w.now); !errors.Is(err, holdfast.ErrConflict) || w.snap().ReplicatedVolume("shop_data").Open {
		t.Fatalf("a and b may still acknowledge writes: %v", err)
	}
	w.run("remove a", "after 1m", "recover shop_data c", "recover shop_logs c")
	if rv := w.snap().ReplicatedVolume("shop_data"); !rv.Open || rv.Primary != "c" || !slices.Contains(rv.Sync, "d") {
		t.Errorf("got %+v", rv)
	}
}

func TestRemovedVolumeStaysAbsentForAnImport(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c")
	w.deployCopies(3)
	if _, err := plan.RemoveCopies(w.snap(), "shop_data", w.now); !errors.Is(err, holdfast.ErrConflict) {
		t.Fatalf("remove a volume in use: %v", err)
	}
	w.run("stop app", "after 48h")
	w.request(plan.RemoveCopies(w.snap(), "shop_data", w.now))
	if w.run("plan"); w.snap().ReplicatedVolume("shop_data") != nil {
		t.Error("the volume was created again")
	}
}

func TestVolumeWithoutServicesGetsNoNewCopies(t *testing.T) {
	w := newVolumeWorld(t, "a trusted=yes", "b trusted=yes", "c")
	w.run("service app constraint=node.labels.trusted==yes")
	w.deployCopies(3)
	w.expect("a", "ab")
	w.run("down")
	if w.snap().ReplicatedVolume("shop_data").Member("c") != nil {
		t.Error("the node that a constraint had excluded has a copy")
	}
}

func TestFailoverChoosesANodeWithRoomForAllServices(t *testing.T) {
	for name, ahead := range map[string]string{"in the election": "", "by a switchover": "shop_data shop_logs", "of the first": "shop_data", "of the second": "shop_logs"} {
		t.Run(name, func(t *testing.T) {
			w := newVolumeWorld(t, "a", "b", "c")
			small := node("b")
			small.CPUs = 3
			w.put(small)
			w.run("service app cpus=1 replicas=4")
			w.deployCopies(3)
			w.tamper = func(c *holdfast.VolumeCopy) {
				if c.Node == "b" && strings.Contains(ahead, c.Volume) && c.Position.Timeline == 1 {
					c.Position.Offset++
				}
			}
			w.run("hear a dead")
			for range 3 {
				w.run("converge")
			}
			w.expect("c", "abc")
		})
	}
}

func TestDrainMovesServicesThatFitNowhereInFull(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c")
	w.run("service app cpus=1 replicas=6")
	w.deployCopies(3)
	w.run("node a drained", "members a")
	for range 3 {
		w.run("converge")
	}
	w.expect("b", "abc")
}

func TestOneFailingCopyIsReplacedAtATime(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c", "d", "e")
	w.deployCopies(3)
	w.tamper = func(c *holdfast.VolumeCopy) {
		if c.Node >= "c" { // the volume fills their disks
			c.State = holdfast.MemberFailed
		}
	}
	w.run("after 0s", "after 11m", "after 11m", "after 11m")
	w.expect("a", "abcd")
}

func TestFailingCopyOnALiveNodeIsRebuilt(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c", "d")
	w.deployCopies(3)
	healthy := w.tamper
	becomes := func(state holdfast.MemberState, commands ...string) {
		w.tamper = func(c *holdfast.VolumeCopy) {
			if c.Node == "c" {
				c.State = state
			}
		}
		w.run(commands...)
	}
	becomes(holdfast.MemberFailed, "after 0s", "after 9m")
	w.tamper = healthy
	w.run("after 0s", "after 1h")
	becomes(holdfast.MemberFailed, "after 0s", "after 9m")
	w.expect("a", "abc")
	becomes(holdfast.MemberCatchingUp, "after 0s", "after 1m") // a full disk fails each resynchronization anew
	w.expect("a", "abd")
}

func TestSlowCreationFailsNoDeploy(t *testing.T) {
	for problem, patience := range map[string]string{"": "after 5m", "no free loop device": "after 1m"} {
		w := newVolumeWorld(t, "a", "b", "c")
		w.tamper = func(c *holdfast.VolumeCopy) { c.Mount = holdfast.VolumeMount{Error: problem} }
		failed := func() bool { s, _ := w.snap().Services.Get("shop/app"); return s.Backoff.Lost }
		if w.deployCopies(3); problem == "" {
			w.run("after 4m")
		}
		early := failed()
		if w.run(patience); early || !failed() {
			t.Errorf("with the problem %q, the deploy has failed early: %v, and in the end: %v", problem, early, failed())
		}
	}
}

func TestOnlyStandbyStaysWhileItsSuccessorIsDead(t *testing.T) {
	w := newVolumeWorld(t, "a trusted=yes", "b", "c trusted=yes")
	w.deployCopies(2)
	w.expect("a", "ab")
	w.run("hear c dead", "service app constraint=node.labels.trusted==yes")
	if w.deployCopies(2); !w.snap().ReplicatedVolume("shop_data").Protected {
		t.Error("writes are acknowledged on one node")
	}
	w.run("hear c back", "confirm", "hear c well", "after 1m", "converge")
	w.expect("a", "ac")
}

func TestCopyLeavesADiskThatOthersHaveFilled(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c", "d")
	w.deployCopies(2)
	w.put(&holdfast.NodeHealth{Node: "c", DiskLow: true})
	w.tamper = func(c *holdfast.VolumeCopy) {
		if c.Capacity, c.Mount.Used = 100, 50; c.Node == "a" {
			c.Capacity = 49
		}
	}
	w.run("after 0s", "converge", "converge")
	w.expect("b", "ab")
	w.run("after 11m")
	w.expect("b", "bd")
}

func TestRemovingTheOnlyStandbyUnblocksWrites(t *testing.T) {
	w := newVolumeWorld(t, "a", "b", "c")
	w.deployCopies(2)
	w.run("degrade c minor", "hear b dead", "remove b", "after 1m")
	if rv := w.snap().ReplicatedVolume("shop_data"); len(rv.Sync) > 0 {
		t.Errorf("writes wait for %v", rv.Sync)
	}
}
