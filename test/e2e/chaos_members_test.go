package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/netlab"
)

// stateFaults are the faults that change the members or hit their disks, by the names that -chaosonly takes.
func (c *chaos) stateFaults() map[string]netlab.Kind {
	return map[string]netlab.Kind{
		"demote": c.demote(1), "shrink": c.demote(2), "remove": c.remove, "replace": c.replace,
		"wipe": c.wipe, "corrupt": c.corrupt, "full": netlab.DiskFull, "recover": c.loseQuorum,
	}
}

func shuffled(s *netlab.Segment, r *rand.Rand) []*netlab.Node {
	nodes := slices.Clone(s.Nodes)
	r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// retryAt runs a command until it succeeds: the node's agent may be restarting, or the members electing a leader.
func retryAt(n *netlab.Node, args ...string) {
	n.T.Helper()
	n.Eventually(time.Minute, "holdfast "+strings.Join(args, " "), func() error {
		if r := n.Try(n.Dir, args...); r.Code != 0 {
			return errors.New(r.Err)
		}
		return nil
	})
}

// sessionVoters returns an error unless n sees a leader and want voters in each keyspace.
func sessionVoters(n *netlab.Node, want int) error {
	ctx, cancel := context.WithTimeout(n.T.Context(), 5*time.Second)
	defer cancel()
	client := api.Dial(n.Socket())
	defer client.Close()
	spaces, err := client.Sessions(ctx)
	if len(spaces) == 0 {
		return errors.Join(errors.New("no key space is open"), err)
	}
	for _, s := range spaces {
		if len(s.Voters) != want || len(s.Lagging) > 0 || s.Leader == "" {
			return fmt.Errorf("the sessions are %+v", s)
		}
	}
	return nil
}

// dataFiles returns what matches pattern in a node's data directory.
func dataFiles(n *netlab.Node, pattern string) []string {
	paths, _ := filepath.Glob(filepath.Join(n.DataDir(), pattern))
	return paths
}

// damageFiles applies f to what matches pattern in a node's data directory.
func (c *chaos) damageFiles(n *netlab.Node, pattern string, f func(path string) error) {
	paths := dataFiles(n, pattern)
	if len(paths) == 0 {
		c.t.Fatalf("%s has no %s", n.Name, pattern)
	}
	for _, path := range paths {
		if err := f(path); err != nil {
			c.t.Fatal(err)
		}
	}
}

// demote demotes count members one at a time, and promotes them again.
func (c *chaos) demote(count int) netlab.Kind {
	return func(s *netlab.Segment, r *rand.Rand) netlab.Fault {
		nodes := shuffled(s, r)
		at, demoted := nodes[count], nodes[:count]
		return netlab.Fault{
			Text: fmt.Sprintf("%d of the members, first %s, are demoted", count, nodes[0].Name), Node: nodes[0],
			Break: func() {
				for i, n := range demoted {
					retryAt(at, "node", "demote", n.Name)
					expectMembers(c.t, at, 2-i)
					n.Eventually(time.Minute, "the sessions have left "+n.Name, func() error {
						if left := dataFiles(n, "sessions/*"); len(left) > 0 {
							return fmt.Errorf("it has %v", left)
						}
						return sessionVoters(at, 2-i)
					})
				}
				c.awaitCounts()
			},
			Mend: func() {
				for _, n := range demoted {
					retryAt(at, "node", "promote", n.Name)
				}
			},
		}
	}
}

// rejoin starts a removed node with a new join token. Its label was removed with it.
func (c *chaos) rejoin(n, at *netlab.Node) {
	n.StartAgent(joinFlags(c.t, at)...)
	retryAt(at, "node", "label", n.Name, fmt.Sprint("round=", c.round))
}

func awaitIdle(n *netlab.Node) {
	n.Eventually(2*time.Minute, "the removed node "+n.Name+" stops", func() error { return idle(n) })
}

// remove removes a running member, which joins again with its files.
func (c *chaos) remove(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	nodes := shuffled(s, r)
	n, at := nodes[0], nodes[1]
	return netlab.Fault{
		Text: n.Name + " is removed", Node: n,
		Break: func() {
			retryAt(at, "node", "rm", "--force", n.Name)
			awaitIdle(n)
			expectMembers(c.t, at, 2)
		},
		Mend: func() { c.rejoin(n, at) },
	}
}

// replace empties the disk of a node that has no volumes, which then joins as a new node.
func (c *chaos) replace(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	nodes := shuffled(s, r)
	i := slices.IndexFunc(nodes, func(n *netlab.Node) bool { return len(dataFiles(n, "volumes/arcade_*")) == 0 })
	if i < 0 {
		return c.wipe(s, r)
	}
	n, at := nodes[i], nodes[(i+1)%len(nodes)]
	return netlab.Fault{
		Text: n.Name + " loses its whole disk and is replaced", Node: n,
		Break: func() {
			n.PowerOff()
			c.damageFiles(n, "*", os.RemoveAll)
			retryAt(at, "node", "label", at.Name, "quorum=yes") // a removal that times out cannot be repeated
			retryAt(at, "node", "rm", "--force", n.Name)
			expectMembers(c.t, at, 2)
		},
		Mend: func() { n.Boot(); c.rejoin(n, at) },
	}
}

// wipe deletes a member's copies of the cluster's state and of the sessions during a power cut.
func (c *chaos) wipe(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	f := netlab.CutPower(s, r)
	f.Text += ", its state and sessions deleted,"
	f.Break = func() {
		f.Node.PowerOff()
		c.damageFiles(f.Node, "etcd", os.RemoveAll)
		c.damageFiles(f.Node, "sessions", os.RemoveAll)
	}
	return f
}

// corrupt truncates a member's snapshots of sessions during a power cut.
func (c *chaos) corrupt(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	f := netlab.CutPower(s, r)
	f.Text += ", its sessions corrupted,"
	f.Break = func() {
		f.Node.PowerOff()
		c.damageFiles(f.Node, "sessions/*/*/snapshot", func(path string) error { return os.Truncate(path, 20) })
	}
	return f
}

// loseQuorum cuts the power of two members, recovers the third, and has them join again. Recovery may lose what the survivor had not
// received. So the second member fails only once the survivor is part of every quorum, and then nothing may be lost.
func (c *chaos) loseQuorum(s *netlab.Segment, r *rand.Rand) netlab.Fault {
	nodes := shuffled(s, r)
	survivor, lost := nodes[0], nodes[1:]
	return netlab.Fault{
		Text: "quorum is lost, and " + survivor.Name + " is recovered and runs alone", Node: lost[0],
		Break: func() {
			lost[0].PowerOff()
			retryAt(survivor, "node", "label", survivor.Name, "quorum=yes")
			c.awaitCounts()
			lost[1].PowerOff()
			awaitNoQuorum(survivor)
			survivor.Holdfast(survivor.Dir, "cluster", "recover", "--yes")
			c.awaitCounts()
		},
		Mend: func() {
			for _, n := range lost {
				n.Boot()
				if out := runAgentToItsEnd(n); !strings.Contains(out, "was removed from the cluster") {
					c.t.Fatalf("the agent of the former member %s: %s", n.Name, out)
				}
				c.rejoin(n, survivor)
			}
		},
	}
}
