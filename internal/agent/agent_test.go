package agent

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/fake"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// lab is an agent on a fake machine, in a synctest bubble.
type lab struct {
	t       *testing.T
	store   *store.Store
	runtime *fake.Runtime
	network *netRecorder
	volumes Volumes
	dir     string
	spec    holdfast.Spec
	deaf    atomic.Int32 // number of upcoming signals that fail

	stopAgent context.CancelFunc
	agentDone chan struct{}
}

// deafRuntime fails to send a given number of signals.
type deafRuntime struct {
	container.Runtime
	left *atomic.Int32
}

func (d deafRuntime) deaf() error {
	if d.left.Add(-1) >= 0 {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the supervisor is being replaced")
	}
	return nil
}

func (d deafRuntime) Signal(ctx context.Context, id string, sig syscall.Signal) error {
	if err := d.deaf(); err != nil {
		return err
	}
	return d.Runtime.Signal(ctx, id, sig)
}

func (d deafRuntime) Kill(ctx context.Context, id string) error {
	if err := d.deaf(); err != nil {
		return err
	}
	return d.Runtime.Kill(ctx, id)
}

type stubImages struct{}

func (stubImages) Ensure(context.Context, string, string) (Image, error) {
	return Image{Config: v1.Config{Cmd: []string{"/server"}, StopSignal: "SIGQUIT"}}, nil
}

type stubVolumes struct{}

func (stubVolumes) Acquire(_ context.Context, v holdfast.Volume, _ string, _ volume.Populate) (string, error) {
	return "/volumes/" + v.Name, nil
}

func (stubVolumes) AcquireAnonymous(_ context.Context, replica, _ string, _ volume.Populate) (string, error) {
	return "/volumes/" + replica, nil
}

func (stubVolumes) Subpath(_ context.Context, name, _, sub string) (string, error) {
	return "/volumes/" + name + "/" + sub, nil
}
func (stubVolumes) Recover(context.Context, holdfast.Volume, string) error { return nil }
func (stubVolumes) Release(context.Context, string) error                  { return nil }
func (stubVolumes) Adopt(context.Context, []string) error                  { return nil }

// slowVolumes releases a replica's volumes a second after it has ended.
type slowVolumes struct {
	stubVolumes
	released atomic.Bool
}

func (v *slowVolumes) Release(context.Context, string) error {
	time.Sleep(time.Second) // the bubble's clock
	v.released.Store(true)
	return nil
}

// netRecorder records the agent's calls to the network.
type netRecorder struct {
	mu        sync.Mutex
	connected map[string]string // replica → sandbox
	order     []string          // of connecting
	released  map[string]bool   // sandbox
	table     network.Table
	taken     error // returned by each Apply, which otherwise succeeds
	slow      time.Duration
}

func (n *netRecorder) Prepare(context.Context, string, string) error { return nil }

func (n *netRecorder) Connect(_ context.Context, e network.Endpoint) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.connected[e.Replica] = e.Sandbox
	n.order = append(n.order, e.Replica)
	return nil
}

func (n *netRecorder) Release(_ context.Context, sandbox string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.released[sandbox] = true
	return nil
}

func (n *netRecorder) Ranges() ([]netip.Prefix, error) { return []netip.Prefix{lan}, nil }

// lan is the destination of the host's own route.
var lan = netip.MustParsePrefix("10.208.0.0/20")

func (n *netRecorder) Adopt(context.Context, map[string]string) ([]string, error) { return nil, nil }

func (n *netRecorder) Apply(_ context.Context, table network.Table) error {
	time.Sleep(n.slow)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.table = table
	return n.taken
}

func newLab(t *testing.T, script func(n int, spec container.Spec) fake.Behaviour) *lab {
	t.Helper()
	s, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	l := &lab{
		t: t, store: s, runtime: fake.New(fake.Config{Script: script}), dir: t.TempDir(),
		network: &netRecorder{connected: map[string]string{}, released: map[string]bool{}}, volumes: stubVolumes{},
		spec: holdfast.Spec{
			Name: "web", Image: "web", Process: holdfast.Process{StopGrace: holdfast.Duration(10 * time.Second)},
			Networks: []holdfast.Attachment{{Network: "default"}},
		},
	}
	return l
}

func (l *lab) start() {
	l.t.Helper()
	l.run(l.newAgent())
}

func (l *lab) newAgent() *Agent {
	return New(Config{
		Node:  holdfast.Node{ID: "n1", Name: "one", Gateway: true},
		Store: l.store, Runtime: deafRuntime{l.runtime, &l.deaf}, Images: stubImages{}, Network: l.network, Volumes: l.volumes,
		DataDir: filepath.Join(l.dir, "data"), RunDir: filepath.Join(l.dir, "run"), PoolMin: 1, PoolMax: 4,
		Now: time.Now, Log: slog.New(slog.DiscardHandler),
	})
}

func (l *lab) run(a *Agent) {
	l.t.Helper()
	ctx, cancel := context.WithCancel(l.t.Context())
	l.stopAgent, l.agentDone = cancel, make(chan struct{})
	go func() {
		defer close(l.agentDone)
		a.Run(ctx)
	}()
	l.settle()
}

func (l *lab) stop() {
	l.stopAgent()
	<-l.agentDone
}

// settle waits until nothing more happens without the clock moving, and a little beyond.
func (l *lab) settle() {
	time.Sleep(10 * time.Millisecond) // the bubble's clock
	synctest.Wait()
}

func (l *lab) update(change func(snap *store.Snapshot, tx *store.Tx)) {
	l.t.Helper()
	err := l.store.Update(l.t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
		change(snap, tx)
		return nil
	})
	if err != nil {
		l.t.Fatal(err)
	}
	l.settle()
}

// deploy writes a replica of the lab's spec for the node.
func (l *lab) deploy(id string) {
	l.t.Helper()
	l.update(func(_ *store.Snapshot, tx *store.Tx) {
		subnet := netip.MustParsePrefix("10.0.0.0/24")
		tx.Put(&holdfast.App{Name: "shop", Networks: map[string]holdfast.Network{"default": {Name: "shop_default", Subnet: subnet}}})
		tx.Put(&holdfast.Service{App: "shop", Name: "web", Release: 1})
		tx.Put(&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: l.spec})
		tx.Put(&holdfast.Replica{
			ID: id, App: "shop", Service: "web", Release: 1, Slot: 1, Node: "n1", Desired: holdfast.Run,
			Addresses: map[string]netip.Addr{"default": netip.MustParseAddr("10.0.0.2")},
		})
	})
}

func (l *lab) change(id string, change func(*holdfast.Replica)) {
	l.t.Helper()
	l.update(func(snap *store.Snapshot, tx *store.Tx) {
		old, _ := snap.Replicas.Get(id)
		r := *old
		change(&r)
		tx.Put(&r)
	})
}

func (l *lab) status(id string) holdfast.Status {
	l.t.Helper()
	st, ok := l.store.Snapshot().Statuses.Get(id)
	if !ok {
		l.t.Fatalf("no status of %s", id)
	}
	return *st
}

func (l *lab) wantStatus(id string, state holdfast.State, ready bool, reason string) {
	l.t.Helper()
	st := l.status(id)
	if st.State != state || st.Ready != ready || !strings.Contains(st.Reason, reason) {
		l.t.Fatalf("status is %s, ready %v, %q; want %s, %v, %q", st.State, st.Ready, st.Reason, state, ready, reason)
	}
}

func (l *lab) phase(id string) container.Phase {
	l.t.Helper()
	all, err := l.runtime.List(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}
	for _, s := range all {
		if s.ID == id {
			return s.Phase
		}
	}
	return ""
}

func inBubble(t *testing.T, script func(int, container.Spec) fake.Behaviour, test func(*lab)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, script)
		l.start()
		test(l)
		l.stop()
	})
}

// leaseBy is a lease that is held once the function returns.
type leaseBy func(context.Context) error

func (wait leaseBy) Wait(ctx context.Context) error { return wait(ctx) }

// lateState signals each change a second after it appears in the snapshot.
type lateState struct{ State }

func (s lateState) Wait(ctx context.Context, after int64) (*store.Snapshot, error) {
	snap, err := s.State.Wait(ctx, after)
	time.Sleep(time.Second) // the bubble's clock
	return snap, err
}

// A replica waits for the lease of a partitioned node, and its slot is reassigned. The lease
// returns before the agent's loop has seen the reassignment.
func TestRegainedLeaseDoesNotStartReplacedReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLab(t, func(int, container.Spec) fake.Behaviour {
			t.Error("a second owner was started")
			return fake.Behaviour{}
		})
		l.spec.Kind = holdfast.Stateful
		a, waits, back := l.newAgent(), make(chan struct{}), make(chan struct{})
		a.store, a.lease = lateState{a.store}, leaseBy(func(context.Context) error {
			close(waits)
			<-back
			return nil
		})
		l.run(a)
		l.deploy("web-1")
		<-waits
		l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.StopReason = holdfast.Stop, "node one is dead" })
		close(back)
		time.Sleep(time.Minute) // the bubble's clock
		l.wantStatus("web-1", holdfast.Stopped, false, "is dead")
		l.stop()
	})
}

func TestFencingIsPlatformFault(t *testing.T) {
	var task task
	if state, _ := task.outcome(container.Status{ExitCode: 137, Fenced: true}); state != holdfast.Failed || task.status.Fault != holdfast.PlatformFault {
		t.Errorf("a fenced replica is %s by fault %q", state, task.status.Fault)
	}
}

func TestReplicaRunsAndStops(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
		if l.network.connected["web-1"] == "" {
			t.Fatal("its network was not connected")
		}
		l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.StopReason = holdfast.Stop, "scaled in" })
		l.wantStatus("web-1", holdfast.Stopped, false, "scaled in")
		if phase := l.phase("web-1"); phase != "" {
			t.Fatalf("the container is still %s", phase)
		}
		if !l.network.released[l.network.connected["web-1"]] {
			t.Fatal("its network was not released")
		}
	})
}

// Deleting a volume right after its app is removed must not fail with "in use".
func TestEndedReplicaIsWaitedFor(t *testing.T) {
	for _, gone := range []bool{false, true} { // its record, as after `down`
		synctest.Test(t, func(t *testing.T) {
			l, volumes := newLab(t, nil), new(slowVolumes)
			l.volumes = volumes
			a := l.newAgent()
			l.run(a)
			l.deploy("web-1")
			if err := a.Freed(t.Context(), "web-1"); err != nil || volumes.released.Load() {
				t.Errorf("a running replica: %v, released %v", err, volumes.released.Load())
			}
			l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
			l.wantStatus("web-1", holdfast.Stopped, false, "")
			if gone {
				l.update(func(snap *store.Snapshot, tx *store.Tx) {
					r, _ := snap.Replicas.Get("web-1")
					tx.Delete(r)
				})
			}
			if volumes.released.Load() {
				t.Fatal("released before its end was told: this test shows nothing")
			}
			if err := a.Freed(t.Context(), "web-1"); err != nil || !volumes.released.Load() {
				t.Errorf("an ended replica: %v, released %v", err, volumes.released.Load())
			}
			l.stop()
		})
	}
}

func TestRoutedReplicaStopsAfterEveryGatewayConfirmed(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.spec.Routes = []holdfast.Route{{Port: 80}}
		l.spec.Health.Readiness = &holdfast.Probe{Exec: []string{"ok"}}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.StopReason = holdfast.Stop, "replaced" })
		l.wantStatus("web-1", holdfast.Draining, false, "replaced")
		drain := func(n int) {
			l.update(func(_ *store.Snapshot, tx *store.Tx) {
				tx.Put(&holdfast.Drain{Replica: "web-1", Node: "n1", InFlight: n})
			})
		}
		drain(3)
		l.wantStatus("web-1", holdfast.Draining, false, "replaced")
		drain(0)
		l.wantStatus("web-1", holdfast.Stopped, false, "replaced")
	})
}

// An agent that exits during a drain leaves it to the next one.
func TestDrainResumesAfterAgentRestart(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.spec.Routes = []holdfast.Route{{Port: 80}}
		l.deploy("web-1")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.wantStatus("web-1", holdfast.Draining, false, "")
		l.stop()
		l.wantStatus("web-1", holdfast.Draining, false, "")
		l.start()
		l.update(func(_ *store.Snapshot, tx *store.Tx) { tx.Put(&holdfast.Drain{Replica: "web-1", Node: "n1"}) })
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}

// A service's only replica does not make all clients wait for its last connection.
func TestDrainEndsAtTheDeadline(t *testing.T) {
	for deadline, replicas := range map[time.Duration][]string{10 * time.Second: {"web-2", "web-1"}, 5 * time.Second: {"web-1"}} {
		inBubble(t, nil, func(l *lab) {
			l.spec.Routes = []holdfast.Route{{Port: 80}}
			l.spec.Health.Readiness = &holdfast.Probe{Exec: []string{"ok"}}
			for _, id := range replicas {
				l.deploy(id)
				l.wantStatus(id, holdfast.Running, true, "")
			}
			l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
			time.Sleep(deadline - time.Second)
			l.wantStatus("web-1", holdfast.Draining, false, "")
			time.Sleep(2 * time.Second)
			l.settle()
			l.wantStatus("web-1", holdfast.Stopped, false, "")
		})
	}
}

// A session owner gets the service's full handover time, however short the grace period is.
func TestDrainLastsAsLongAsTheHandOver(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.spec.Routes = []holdfast.Route{{Port: 80}}
		l.spec.Sessions = &holdfast.Sessions{Mode: holdfast.OwnedSessions, HandOver: holdfast.Duration(time.Minute)}
		l.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Keyspace{App: "shop", Service: "web", ID: "s"})
		})
		l.deploy("web-1")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		time.Sleep(59 * time.Second)
		l.wantStatus("web-1", holdfast.Draining, false, "")
		time.Sleep(2 * time.Second)
		l.settle()
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}

// The grace period is the service's, unless the request that stops the replica overrides it.
func TestStubbornContainerIsKilledAfterTheGrace(t *testing.T) {
	stubborn := func(int, container.Spec) fake.Behaviour { return fake.Behaviour{IgnoreTERM: true} }
	minute := holdfast.Duration(time.Minute)
	for grace, asked := range map[time.Duration]*holdfast.Duration{10 * time.Second: nil, time.Minute: &minute} {
		inBubble(t, stubborn, func(l *lab) {
			l.deploy("web-1")
			l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.Grace = holdfast.Stop, asked })
			time.Sleep(grace - time.Second)
			l.wantStatus("web-1", holdfast.Stopping, false, "")
			time.Sleep(2 * time.Second)
			l.settle()
			l.wantStatus("web-1", holdfast.Stopped, false, "")
		})
	}
}

func TestKillThatFailedIsSentAgain(t *testing.T) {
	stubborn := func(int, container.Spec) fake.Behaviour { return fake.Behaviour{IgnoreTERM: true} }
	inBubble(t, stubborn, func(l *lab) {
		l.deploy("web-1")
		l.deaf.Store(3)
		l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.Kill = holdfast.Stop, true })
		l.wantStatus("web-1", holdfast.Stopping, false, "")
		time.Sleep(time.Second)
		l.settle()
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}

func TestStopSignalThatFailedIsSentAgain(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.deploy("web-1")
		l.deaf.Store(3)
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.wantStatus("web-1", holdfast.Stopping, false, "")
		l.after(time.Second) // much less than its grace
		if l.wantStatus("web-1", holdfast.Stopped, false, ""); l.status("web-1").ExitCode == 128+9 {
			t.Error("it was killed")
		}
	})
}

// A transient failure before the program starts is retried and does not count against the service.
func TestTransientStartFailureIsRetried(t *testing.T) {
	script := func(n int, _ container.Spec) fake.Behaviour {
		if n < 4 {
			return fake.Behaviour{Err: errors.New("no space left on device")}
		}
		return fake.Behaviour{}
	}
	inBubble(t, script, func(l *lab) {
		l.spec.Mounts = []holdfast.Mount{{Type: "tmpfs", Target: "/tmp"}}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Preparing, false, "start container: no space left on device; trying again")
		time.Sleep(time.Second)
		l.settle()
		l.wantStatus("web-1", holdfast.Running, true, "")
	})
}

// A container that may have run is not started again under the same name. The replica fails with a
// platform fault.
func TestUnknownStartOutcomeIsPlatformFault(t *testing.T) {
	lost := holdfast.Errorf(holdfast.ErrUnavailable, "the supervisor died")
	inBubble(t, func(int, container.Spec) fake.Behaviour { return fake.Behaviour{Err: lost} }, func(l *lab) {
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Failed, false, "the supervisor died")
		if st := l.status("web-1"); st.Fault != holdfast.PlatformFault || l.runtime.Starts() != 1 {
			t.Fatalf("fault %q after %d starts", st.Fault, l.runtime.Starts())
		}
	})
}

func TestKillDoesNotWait(t *testing.T) {
	stubborn := func(int, container.Spec) fake.Behaviour { return fake.Behaviour{IgnoreTERM: true} }
	inBubble(t, stubborn, func(l *lab) {
		l.deploy("web-1")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired, r.Kill = holdfast.Stop, true })
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}

func TestExitReasons(t *testing.T) {
	for _, tc := range []struct {
		name      string
		behaviour fake.Behaviour
		state     holdfast.State
		reason    string
	}{
		{"success", fake.Behaviour{Exits: true}, holdfast.Stopped, "exited with code 0"},
		{"failure", fake.Behaviour{Exits: true, ExitCode: 3}, holdfast.Failed, "exited with code 3"},
		{"signal", fake.Behaviour{Exits: true, ExitCode: 139}, holdfast.Failed, "killed by SIGSEGV"},
		{"memory", fake.Behaviour{Exits: true, OOM: true}, holdfast.Failed, "out of memory"},
		{"start", fake.Behaviour{Err: holdfast.Errorf(holdfast.ErrInvalid, "/server: no such file")}, holdfast.Failed, "start container: /server: no such file"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, func(int, container.Spec) fake.Behaviour { return tc.behaviour }, func(l *lab) {
				l.deploy("web-1")
				l.wantStatus("web-1", tc.state, false, tc.reason)
			})
		})
	}
}

func TestUnhealthyReplicaIsStopped(t *testing.T) {
	var broken sync.Map
	script := func(int, container.Spec) fake.Behaviour {
		return fake.Behaviour{Exec: func(container.ExecSpec, fake.Process) int {
			if _, ok := broken.Load("yes"); ok {
				return 1
			}
			return 0
		}}
	}
	inBubble(t, script, func(l *lab) {
		l.spec.Health.Liveness = &holdfast.Probe{Exec: []string{"check"}, Interval: holdfast.Duration(time.Second), Retries: 3}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
		broken.Store("yes", true)
		time.Sleep(2 * time.Second)
		l.wantStatus("web-1", holdfast.Running, true, "")
		time.Sleep(2 * time.Second)
		l.settle()
		l.wantStatus("web-1", holdfast.Failed, false, "unhealthy: check exited with 1")
	})
}

func TestNextAgentAdoptsContainers(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.deploy("web-1")
		l.stop()
		l.runtime = l.runtime.Reopen()
		l.start()
		l.wantStatus("web-1", holdfast.Running, true, "")
		if n := l.runtime.Starts(); n != 1 {
			t.Fatalf("%d starts: the replica was restarted", n)
		}
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}

func TestExitBetweenTwoAgentsIsReported(t *testing.T) {
	script := func(int, container.Spec) fake.Behaviour {
		return fake.Behaviour{Exits: true, ExitAfter: time.Minute, ExitCode: 7}
	}
	inBubble(t, script, func(l *lab) {
		l.deploy("web-1")
		l.stop()
		time.Sleep(2 * time.Minute)
		l.runtime = l.runtime.Reopen()
		l.start()
		l.wantStatus("web-1", holdfast.Failed, false, "exited with code 7")
	})
}

func TestRebootEndsReplicas(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.deploy("web-1")
		l.stop()
		l.runtime = l.runtime.Reboot()
		l.start()
		l.wantStatus("web-1", holdfast.Failed, false, "its container is gone")
	})
}

func TestOrphanContainersAreRemoved(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.deploy("web-1")
		l.stop()
		l.update(func(snap *store.Snapshot, tx *store.Tx) { tx.Delete(&holdfast.Replica{ID: "web-1"}) })
		l.start()
		if phase := l.phase("web-1"); phase != "" {
			t.Fatalf("the container is still %s", phase)
		}
	})
}

func TestFailedPreStartHookFailsTheReplica(t *testing.T) {
	script := func(_ int, spec container.Spec) fake.Behaviour {
		if strings.Contains(spec.ID, hookMark) {
			return fake.Behaviour{Exits: true, ExitAfter: time.Millisecond, ExitCode: 4}
		}
		return fake.Behaviour{}
	}
	inBubble(t, script, func(l *lab) {
		l.spec.Hooks.PreStart = []holdfast.Hook{{Command: []string{"migrate"}}}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Failed, false, "run pre_start hook: 1 (migrate): exited with code 4")
	})
}

func TestNetworkTableFollowsReadiness(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.spec.Ports = []holdfast.Port{{Target: 53, Published: 5353, Protocol: "udp", Mode: "host"}}
		l.deploy("web-1")
		l.network.mu.Lock()
		table := l.network.table
		l.network.mu.Unlock()
		if len(table.Endpoints) != 1 || !table.Endpoints[0].Ready || !table.Endpoints[0].Local {
			t.Fatalf("endpoints %+v", table.Endpoints)
		}
		if len(table.HostPorts) != 1 || table.HostPorts[0].To[0].String() != "10.0.0.2:53" {
			t.Fatalf("host ports %+v", table.HostPorts)
		}
		if err := table.Validate(); err != nil {
			t.Fatal(err)
		}
	})
}

func TestServiceIsAwaitedWhileItsReplicaIsReplaced(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		change := func(change func(*holdfast.Service)) {
			l.update(func(snap *store.Snapshot, tx *store.Tx) {
				old, _ := snap.Services.Get(store.ServiceKey("shop", "web"))
				s := *old
				change(&s)
				tx.Put(&s)
			})
		}
		want := func(when string, want bool) {
			t.Helper()
			if got := NetworkTable(l.store.Snapshot(), "n1").Services[0].Awaited; got != want {
				t.Errorf("%s: awaited %t", when, got)
			}
		}
		l.spec.Mode, l.spec.Replicas = holdfast.Replicated, 1
		l.deploy("web-1")
		want("it serves, for the first time", false)
		change(func(s *holdfast.Service) { s.Stable = 1 })
		want("it serves", false)
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		want("its replica was stopped", true)
		change(func(s *holdfast.Service) { s.Backoff.Failures = 2 })
		want("it keeps failing", false)
		change(func(s *holdfast.Service) { s.Backoff = holdfast.Backoff{Lost: true} })
		want("there is no room for the next", false)
		change(func(s *holdfast.Service) { s.Backoff, s.Stopped = holdfast.Backoff{}, true })
		want("it is to have none", false)
	})
}

// A program closes its socket on the stop signal, so it must be unrouted before that.
func TestStopSignalWaitsForTheNetwork(t *testing.T) {
	var l *lab
	leaving := make(chan bool, 1)
	inBubble(t, func(int, container.Spec) fake.Behaviour {
		return fake.Behaviour{Program: func(p fake.Process) int {
			<-p.Signals
			l.network.mu.Lock()
			defer l.network.mu.Unlock()
			leaving <- l.network.table.Endpoints[0].Leaving
			return 0
		}}
	}, func(in *lab) {
		l = in
		l.deploy("web-1")
		l.network.slow = time.Second
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.wantStatus("web-1", holdfast.Stopping, false, "")
		time.Sleep(5 * time.Second)
		if !<-leaving {
			t.Error("it was told to stop while its service's address led to it")
		}
	})
}

// A host port that another program uses is retried, while everything else keeps following the
// state.
func TestPortConflictDoesNotBlockOthers(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.network.taken = holdfast.Errorf(holdfast.ErrConflict, "host port 22/tcp is in use")
		l.deploy("web-1")
		time.Sleep(time.Minute) // the backoff has grown
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.network.mu.Lock()
		defer l.network.mu.Unlock()
		if e := l.network.table.Endpoints; len(e) > 0 && e[0].Ready {
			t.Errorf("a replica that is to stop is still offered: %+v", e)
		}
	})
}

func TestNodeReportsHostRoutes(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		if node, ok := l.store.Snapshot().Nodes.Get("n1"); !ok || !slices.Equal(node.Ranges, []netip.Prefix{lan}) {
			t.Errorf("registered as %+v", node)
		}
	})
}

// A pre-start hook uses the replica's addresses while it runs, and the replica must get them
// afterwards.
func TestPreStartHookLeavesTheNetworkToTheReplica(t *testing.T) {
	script := func(_ int, spec container.Spec) fake.Behaviour {
		return fake.Behaviour{Exits: strings.Contains(spec.ID, hookMark), ExitAfter: time.Millisecond}
	}
	inBubble(t, script, func(l *lab) {
		l.spec.Hooks.PreStart = []holdfast.Hook{{Command: []string{"migrate"}}}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
		if got, want := strings.Join(l.network.order, " "), "web-1.pre0 web-1"; got != want {
			t.Fatalf("connected in the order %s, want %s", got, want)
		}
	})
}

func (stubVolumes) DatabaseState(string) (string, error) { return "/state", nil }

func (leaseBy) Holds() bool { return true }
