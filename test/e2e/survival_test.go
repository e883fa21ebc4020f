package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/test/netlab"
)

func TestAgentMayBeKilledUnderLoad(t *testing.T) {
	a := deploy(t, started(t), serverApp(t, 3, `VERSION=one`, ""))
	before := a.waitReady("web", 3)
	a.underLoad(200, "/slow?ms=10", func() {
		for range 3 {
			a.KillAgent()
			a.StartAgent()
			a.waitReady("web", 3)
		}
		a.StopAgent()
		a.StartAgent()
	})
	after := a.waitReady("web", 3)
	for i := range before {
		if before[i].ID != after[i].ID || before[i].Status.PID != after[i].Status.PID {
			t.Errorf("replica %s (pid %d) became %s (pid %d)", before[i].ID, before[i].Status.PID, after[i].ID, after[i].Status.PID)
		}
	}
}

func TestRecoveryAfterPowerLoss(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), serverApp(t, 3, `VERSION=one`, ""))
	before := a.waitReady("web", 3)
	a.run("scale", "web=4")
	a.PowerOff()
	a.Boot()
	a.StartAgent()
	after := a.waitReady("web", 4)
	for _, r := range after {
		for _, old := range before {
			if r.ID == old.ID {
				t.Errorf("replica %s is said to have survived", r.ID)
			}
		}
	}
	a.mustGet("/")
}

// shutsDown makes systemd appear to report a machine shutdown when n's agent is stopped.
func shutsDown(t *testing.T, n *netlab.Node) {
	t.Helper()
	dir := t.TempDir()
	n.Program = filepath.Join(dir, "holdfast")
	for path, text := range map[string]string{
		n.Program:                       "PATH=" + dir + ":$PATH exec " + netlab.Binary(t) + ` "$@"`,
		filepath.Join(dir, "systemctl"): "echo stopping; exit 1",
	} {
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
}

func expectNothingRuns(t *testing.T, n *netlab.Node) {
	t.Helper()
	for _, part := range []string{"gateway", "supervisor"} {
		if n.Process(part) != 0 {
			t.Errorf("%s is left running", part)
		}
	}
}

// At machine shutdown the agent stops everything itself, so systemd has nothing to kill.
func TestMachineShutdown(t *testing.T) {
	t.Parallel()
	n := netlab.New(t, "one")
	shutsDown(t, n)
	n.StartAgent()
	a := deploy(t, n, serverApp(t, 2, `VERSION=one`, ""))
	a.waitReady("web", 2)
	a.StopAgent()
	expectNothingRuns(t, n)
	a.PowerOff()
	a.Boot()
	a.StartAgent()
	a.waitReady("web", 2)
	a.mustGet("/")
	if events := a.run("events"); strings.Count(events, "its machine was shut down") < 2 || strings.Contains(events, "is gone") {
		t.Errorf("events do not say how the replicas ended:\n%s", events)
	}
}

// A gateway that is slow to exit must not use up the time for stopping the sandboxes, which ignore systemd's SIGTERM.
func TestMachineShutdownWithAStuckGateway(t *testing.T) {
	variantOf(t, TestMachineShutdown)
	t.Parallel()
	n := netlab.New(t, "one")
	shutsDown(t, n)
	n.StartAgent()
	deploy(t, n, serverApp(t, 1, `VERSION=one`, "")).waitReady("web", 1)
	if err := syscall.Kill(n.Process("gateway"), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	n.StopAgent()
	if left := n.Output("sh", "-c", "pgrep -a -r R,S,D holdfast-init; true"); left != "" || n.Process("supervisor") != 0 {
		t.Errorf("the supervisor or sandboxes are left running: %s", left)
	}
}

// The last machine of a cluster to shut down can no longer record how its replicas exited.
func TestLastMachineShutdown(t *testing.T) {
	variantOf(t, TestMachineShutdown)
	t.Parallel()
	s := netlab.Cluster(t, 3)
	last := s.Nodes[0]
	shutsDown(t, last)
	s.StartAgents()
	deploy(t, last, serverApp(t, 3, `VERSION=one`, "")).waitReady("web", 3)
	for _, n := range s.Nodes[1:] {
		n.PowerOff()
	}
	last.StopAgent()
	expectNothingRuns(t, last)
}

func TestContainersSurviveSupervisorCrash(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), serverApp(t, 2, `VERSION=one`, ""))
	before := a.waitReady("web", 2)
	a.underLoad(100, "/", func() {
		pid := a.child("supervisor")
		if err := unix.Kill(pid, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		a.Eventually(20*time.Second, "a new supervisor runs", func() error {
			if now := a.Process("supervisor"); now == 0 || now == pid {
				return errors.New("not yet")
			}
			return nil
		})
	})
	after := a.waitReady("web", 2)
	for i := range before {
		if before[i].Status.PID != after[i].Status.PID {
			t.Errorf("replica %s was restarted", before[i].ID)
		}
	}
	a.Kill(after[0].Status.PID)
	a.waitReplaced(after[0], 2)
}

func (a app) child(command string) int {
	a.T.Helper()
	pid := a.Process(command)
	if pid == 0 {
		a.T.Fatalf("no process `holdfast %s` of this node", command)
	}
	return pid
}
