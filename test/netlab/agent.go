package netlab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/api"
)

// StartAgent runs `holdfast agent` on the node with additional flags, and waits until it responds
// and has quorum.
func (n *Node) StartAgent(more ...string) {
	n.T.Helper()
	n.launchAgent(more)
	n.awaitAgent(true)
}

// StartWithoutQuorum is like StartAgain, but does not wait for quorum.
func (n *Node) StartWithoutQuorum() {
	n.T.Helper()
	n.launchAgent(n.flags)
	n.awaitAgent(false)
}

// PowerOn boots powered-off nodes and starts their agents together, with their previous flags.
func PowerOn(nodes ...*Node) {
	for _, n := range nodes {
		n.Boot()
		n.launchAgent(n.flags)
	}
	for _, n := range nodes {
		n.awaitAgent(true)
	}
}

func (n *Node) launchAgent(more []string) {
	n.T.Helper()
	n.flags = more
	args := append([]string{
		"agent", "--data", n.DataDir(), "--run", n.run, "--node", n.Name,
		"--cgroup-parent", n.CgroupParent(), "--registry", "127.0.0.1:5050",
	}, more...)
	cmd := n.Command(cmp.Or(n.Program, Binary(n.T)), args...)
	log, err := os.OpenFile(n.logFile(), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		n.T.Fatal(err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		n.T.Fatalf("start agent: %v", err)
	}
	ended := make(chan struct{})
	go func() {
		cmd.Wait() //nolint:errcheck // the test observes how it exited
		close(ended)
	}()
	n.agent, n.ended = cmd, ended
}

func (n *Node) awaitAgent(quorum bool) {
	n.T.Helper()
	n.Eventually(30*time.Second, "the agent answers", func() error {
		select {
		case <-n.ended:
			text, _ := os.ReadFile(n.logFile())
			n.T.Fatalf("the agent ended at its start:\n%s", text)
		default:
		}
		client := api.Dial(n.Socket())
		defer client.Close()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		v, err := client.Cluster(ctx)
		if err == nil && quorum && v.Stale != nil {
			return errors.New("it has no quorum")
		}
		return err
	})
}

// StartAgents starts an agent with flags on each node of the segment and joins them into a cluster.
// It waits until the cluster has its full number of members.
func (s *Segment) StartAgents(flags ...string) {
	s.T.Helper()
	first := s.Nodes[0]
	first.StartAgent(flags...)
	for _, n := range s.Nodes[1:] {
		words := strings.Fields(first.Holdfast(first.Dir, "cluster", "token"))
		n.StartAgent(append(words[2:], flags...)...)
	}
	members := min(3, len(s.Nodes))
	if members == 2 {
		members = 1
	}
	first.Eventually(3*time.Minute, "the nodes are a cluster", func() error {
		var v struct {
			Voters int
			Nodes  []struct{}
		}
		r := first.Try(first.Dir, "cluster", "status", "--json")
		if err := json.Unmarshal([]byte(r.Out), &v); r.Code != 0 || err != nil {
			return errors.New(r.Err)
		}
		if len(v.Nodes) != len(s.Nodes) || v.Voters != members {
			return fmt.Errorf("%d nodes, %d of them decide", len(v.Nodes), v.Voters)
		}
		return nil
	})
}

// StartAgain starts the agent with its previous flags.
func (n *Node) StartAgain() { n.StartAgent(n.flags...) }

// KillAgent sends SIGKILL to the agent only. Containers and the supervisor keep running.
func (n *Node) KillAgent() {
	n.T.Helper()
	pid := n.AgentPID()
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		n.T.Fatalf("kill agent: %v", err)
	}
	n.awaitExit()
}

// StopAgent stops the agent gracefully and waits for it to exit.
func (n *Node) StopAgent() {
	n.T.Helper()
	if err := unix.Kill(n.AgentPID(), unix.SIGTERM); err != nil {
		n.T.Fatalf("stop agent: %v", err)
	}
	n.awaitExit()
}

// awaitExit waits for a stopping agent to exit.
func (n *Node) awaitExit() {
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for {
		select {
		case <-n.ended:
			n.agent = nil
			return
		case <-again.C:
			// nsenter stops itself when it notices that its child was stopped, even long
			// afterwards, and does not resume by itself.
			unix.Kill(n.agent.Process.Pid, unix.SIGCONT) //nolint:errcheck // it may have ended
		}
	}
}

// AgentPID returns the host PID of the agent, which is nsenter's child.
func (n *Node) AgentPID() int {
	n.T.Helper()
	pid := n.agent.Process.Pid
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	if err != nil {
		n.T.Fatalf("find agent: %v", err)
	}
	var child int
	if _, err := fmt.Sscan(string(text), &child); err != nil {
		return pid // nsenter has executed it
	}
	return child
}
