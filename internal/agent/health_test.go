package agent

import (
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/fake"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// freePort returns an unused local port and a function that listens on it.
func freePort(t *testing.T) (port uint16, open func()) {
	t.Helper()
	addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(testenv.Port(t))}
	return uint16(addr.Port), func() {
		l, err := net.ListenTCP("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
	}
}

func tcp(ports ...uint16) (all []holdfast.Port) {
	for _, p := range ports {
		all = append(all, holdfast.Port{Target: p, Published: p, Protocol: "tcp"})
	}
	return all
}

// checked returns the health configuration of a Compose healthcheck.
func checked() holdfast.Health {
	probe := holdfast.Probe{Exec: []string{"check"}, Retries: 3, StartPeriod: holdfast.Duration(time.Minute), StartInterval: holdfast.Duration(time.Second)}
	live := probe
	return holdfast.Health{Readiness: &probe, Liveness: &live}
}

func answering(code *atomic.Int32) func(int, container.Spec) fake.Behaviour {
	return func(int, container.Spec) fake.Behaviour {
		return fake.Behaviour{Exec: func(container.ExecSpec, fake.Process) int { return int(code.Load()) }}
	}
}

func (l *lab) after(d time.Duration) {
	time.Sleep(d)
	l.settle()
}

func TestAnyDeclaredPortIsEnough(t *testing.T) {
	closed, _ := freePort(t)
	used, open := freePort(t)
	open()
	inBubble(t, nil, func(l *lab) {
		l.spec.NetworkMode, l.spec.Ports = "host", tcp(closed, used)
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
	})
}

func TestUnusedPortDoesNotBlockReadiness(t *testing.T) {
	closed, _ := freePort(t)
	inBubble(t, nil, func(l *lab) {
		l.spec.NetworkMode, l.spec.Ports = "host", tcp(closed)
		l.deploy("web-1")
		l.after(5 * time.Second)
		l.wantStatus("web-1", holdfast.Starting, false, "connection refused")
		l.after(10 * time.Second)
		l.wantStatus("web-1", holdfast.Running, true, "")
	})
}

// A database's entrypoint first runs a temporary server, during which the health check passes but
// no port is open.
func TestHealthyOnlyWithAnOpenPort(t *testing.T) {
	port, open := freePort(t)
	var code atomic.Int32
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.NetworkMode, l.spec.Ports, l.spec.Health = "host", tcp(port), checked()
		l.deploy("web-1")
		l.after(10 * time.Second)
		l.wantStatus("web-1", holdfast.Starting, false, "connection refused")
		open()
		l.after(2 * time.Second)
		l.wantStatus("web-1", holdfast.Running, true, "")
	})
}

func TestBrokenCheckDoesNotFailReplica(t *testing.T) {
	var code atomic.Int32
	code.Store(1)
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.Health = checked()
		l.deploy("web-1")
		l.after(5 * time.Second)
		l.wantStatus("web-1", holdfast.Starting, false, "check exited with 1")
		l.after(5 * time.Minute)
		l.wantStatus("web-1", holdfast.Running, true, "unhealthy, but still receiving traffic: check exited with 1")
		code.Store(0)
		l.after(time.Minute)
		if l.wantStatus("web-1", holdfast.Running, true, ""); l.status("web-1").Unhealthy {
			t.Fatal("still unhealthy")
		}
		code.Store(1) // from now on, failures count
		l.after(time.Minute)
		l.wantStatus("web-1", holdfast.Failed, false, "unhealthy: check exited with 1")
	})
}

func TestSlowServerGetsStartPeriodAndRetries(t *testing.T) {
	const minute = holdfast.Duration(time.Minute)
	for name, c := range map[string]struct {
		probe holdfast.Probe
		says  string
		want  holdfast.State
	}{
		"start period": {holdfast.Probe{StartPeriod: 3 * minute, Retries: 1}, "no response", holdfast.Starting},
		"retries":      {holdfast.Probe{Interval: minute, Retries: 5}, "404 Not Found", holdfast.Starting},
		"no program":   {holdfast.Probe{StartPeriod: 3 * minute, Retries: 1}, "sh: 1: curl: not found", holdfast.Running},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(int, container.Spec) fake.Behaviour {
				return fake.Behaviour{Exec: func(_ container.ExecSpec, p fake.Process) int {
					fmt.Fprintln(p.Stdout, c.says)
					return 1
				}}
			}, func(l *lab) {
				c.probe.Exec = []string{"check"}
				l.spec.Health = holdfast.Health{Readiness: &c.probe, Liveness: &c.probe}
				l.deploy("web-1")
				l.after(2 * time.Minute)
				l.wantStatus("web-1", c.want, c.want == holdfast.Running, c.says)
				l.after(3 * time.Minute)
				l.wantStatus("web-1", holdfast.Running, true, "still receiving traffic")
			})
		})
	}
}

// Killing a slow database would only add a log replay.
func TestHealthCheckDoesNotStopStatefulReplica(t *testing.T) {
	var code atomic.Int32
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.Kind, l.spec.Health = holdfast.Stateful, checked()
		l.deploy("db-1")
		l.after(time.Minute)
		l.wantStatus("db-1", holdfast.Running, true, "")
		code.Store(1)
		l.after(time.Hour)
		if l.wantStatus("db-1", holdfast.Running, true, "unhealthy, but still receiving traffic: check exited with 1"); !l.status("db-1").Unhealthy {
			t.Fatal("not said to be unhealthy")
		}
		code.Store(0)
		l.after(time.Minute)
		if l.wantStatus("db-1", holdfast.Running, true, ""); l.status("db-1").Unhealthy {
			t.Fatal("still unhealthy")
		}
		l.spec.Health.Liveness = &holdfast.Probe{Exec: []string{"alive"}, Retries: 1}
		l.deploy("db-2")
		l.after(time.Minute)
		code.Store(1)
		l.after(time.Minute)
		l.wantStatus("db-2", holdfast.Failed, false, "unhealthy: alive exited with 1")
	})
}

// A database may initialize for an hour with its port closed. Stopping it would leave it half
// initialized.
func TestHealthCheckDoesNotStopStartingReplica(t *testing.T) {
	port, open := freePort(t)
	var code atomic.Int32
	code.Store(1)
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.NetworkMode, l.spec.Ports, l.spec.Health = "host", tcp(port), checked()
		l.deploy("web-1")
		l.after(time.Hour)
		if l.wantStatus("web-1", holdfast.Starting, false, "unhealthy: check exited with 1"); !l.status("web-1").Unhealthy {
			t.Fatal("not said to be unhealthy")
		}
		open()
		code.Store(0)
		l.after(time.Minute)
		if l.wantStatus("web-1", holdfast.Running, true, ""); l.status("web-1").Unhealthy {
			t.Fatal("still unhealthy")
		}
	})
}

func TestCheckThatPassedBeforeFailsReplica(t *testing.T) {
	var code atomic.Int32
	code.Store(1)
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.Health = checked()
		l.update(func(_ *store.Snapshot, tx *store.Tx) {
			tx.Put(&holdfast.Replica{ID: "web-0", App: "shop", Service: "web", Release: 1, Node: "n2", Desired: holdfast.Stop})
			tx.Put(&holdfast.Status{ID: "web-0", Node: "n2", State: holdfast.Stopped, ReadyAt: time.Now()})
		})
		l.deploy("web-1")
		l.after(50 * time.Second)
		l.wantStatus("web-1", holdfast.Starting, false, "check exited with 1")
	})
}

// A check that passed under a previous agent is not considered broken.
func TestNextAgentKnowsThatTheCheckWorked(t *testing.T) {
	var code atomic.Int32
	inBubble(t, answering(&code), func(l *lab) {
		l.spec.Health = checked()
		l.deploy("web-1")
		l.after(time.Minute)
		l.stop()
		code.Store(1)
		l.runtime = l.runtime.Reopen()
		l.start()
		l.after(5 * time.Minute)
		l.wantStatus("web-1", holdfast.Failed, false, "unhealthy: check exited with 1")
	})
}

// Clients of a service's only replica have nowhere else to go, so draining would only delay their
// disconnect.
func TestClientsOfTheOnlyReplicaDoNotDelayItsStop(t *testing.T) {
	inBubble(t, nil, func(l *lab) {
		l.spec.Ports, l.spec.Health.Readiness = tcp(5432), &holdfast.Probe{Exec: []string{"ok"}}
		l.deploy("web-1")
		l.wantStatus("web-1", holdfast.Running, true, "")
		l.change("web-1", func(r *holdfast.Replica) { r.Desired = holdfast.Stop })
		l.wantStatus("web-1", holdfast.Stopped, false, "")
	})
}
