package peer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// degradationStream carries one condition as JSON from a node to a member, which responds with a byte once the store has it. A node
// cannot rely on writing the store itself: its own copy may be on the disk that failed.
const degradationStream = "degradation"

const (
	reportEvery    = 500 * time.Millisecond // how often a node compares its condition with its status
	reportTimeout  = 2 * time.Second
	maxReason      = 200 // characters
	maxUnreachable = 50  // nodes
)

// condition is a node's report on itself.
type condition struct {
	holdfast.Degradation
	Unreachable []string `json:"unreachable,omitempty"`
}

// newCondition returns a condition in its bounded, canonical form.
func newCondition(d holdfast.Degradation, unreachable []string) condition {
	ids := slices.Compact(slices.Sorted(slices.Values(unreachable)))
	return condition{plain(d), ids[:min(len(ids), maxUnreachable)]}
}

func (c condition) isIn(st *holdfast.NodeStatus) bool {
	return st.Degraded == c.Degradation && slices.Equal(st.Unreachable, c.Unreachable)
}

// Paths is the result of network.PathCheck.
type Paths interface {
	Problem() string
	Unreachable() []string
}

// check is one thing that a node verifies about itself.
type check struct {
	problem func() (problem string, known bool)
	severe  bool
}

// CheckSelf adds to group the loops that check the node's disks, and that report the node as degraded while a disk, its network
// or one of its processes does not work. They also report the nodes that it cannot reach. Each of processes returns a problem, or "".
func (p *Peer) CheckSelf(ctx context.Context, group *errgroup.Group, paths Paths, processes ...func() string) {
	data := p.Cluster.Config().DataDir
	var checks []check
	disk := func(d *health.Disk, severe bool) {
		group.Go(func() error { d.Run(ctx); return nil })
		checks = append(checks, check{d.Problem, severe})
	}
	disk(&health.Disk{Dir: data}, true)
	for _, dir := range []string{"volumes", "etcd"} {
		disk(&health.Disk{Dir: filepath.Join(data, dir), Parent: data}, true)
	}
	checks = append(checks, check{func() (string, bool) { return paths.Problem(), true }, true})
	for _, dir := range []string{"containers", "images", "sessions"} { // running replicas may not need these
		disk(&health.Disk{Dir: filepath.Join(data, dir), Parent: data}, false)
	}
	checks = append(checks, check{func() (string, bool) { return p.leaderProblem(paths), true }, false})
	for _, problem := range processes {
		checks = append(checks, check{func() (string, bool) { return problem(), true }, false})
	}
	group.Go(func() error { p.reportDegradation(ctx, checks, paths); return nil })
}

// leaderProblem reports a node that a broken path keeps from following the state. It would never learn of a new replica.
func (p *Peer) leaderProblem(paths Paths) string {
	if _, stale := p.Quorum.Stale(); stale && len(paths.Unreachable()) > 0 {
		return "cannot reach the leader"
	}
	return ""
}

// diagnose returns the first problem of checks. known is false if a check before it has no result yet.
func diagnose(checks []check) (_ holdfast.Degradation, known bool) {
	for _, c := range checks {
		if problem, known := c.problem(); problem != "" || !known {
			return plain(holdfast.Degradation{Reason: problem, Severe: c.severe}), known
		}
	}
	return holdfast.Degradation{}, true
}

// plain reduces d's reason to one short line, because a node chooses it and terminals print it.
func plain(d holdfast.Degradation) holdfast.Degradation {
	reason := []rune(strings.Join(strings.FieldsFunc(d.Reason, func(r rune) bool { return !unicode.IsPrint(r) }), " "))
	return holdfast.Degradation{Reason: string(reason[:min(len(reason), maxReason)]), Severe: d.Severe && len(reason) > 0}
}

// reportDegradation keeps the node's status equal to the results of checks and paths, until ctx is done.
func (p *Peer) reportDegradation(ctx context.Context, checks []check, paths Paths) {
	var last holdfast.Degradation
	for pause.For(ctx, pause.Aligned(reportEvery)) == nil {
		now, known := diagnose(checks)
		if !known {
			continue
		}
		if now != last {
			p.warnOf(now)
			last = now
		}
		snap, c := p.Cluster.State().Snapshot(), newCondition(now, paths.Unreachable())
		if c.isIn(snap.NodeStatus(p.id())) {
			continue
		}
		if err := p.tellMembers(ctx, snap, c); err != nil {
			p.Log.Debug("report the node's condition", "err", err)
		}
	}
}

// warnOf shows d in the node's log and warnings, which need no store.
func (p *Peer) warnOf(d holdfast.Degradation) {
	if d.Reason == "" {
		p.Warnings.Delete(degradationStream)
		p.Log.Info("this node has recovered")
		return
	}
	p.Warnings.Store(degradationStream, api.Problem{
		What: "this node is degraded: " + d.Reason, Advice: "repair it; the node returns to service by itself", Served: !d.Severe,
	})
	p.Log.Error("this node is degraded", "reason", d.Reason)
}

// tellMembers sends c to all members at once, and returns when one has recorded it.
func (p *Peer) tellMembers(ctx context.Context, snap *store.Snapshot, c condition) (err error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var members []string
	for id, st := range snap.NodeStatuses.All("") {
		if st.Role == holdfast.RoleMember || id == p.id() && p.Cluster.HoldsState() {
			members = append(members, id)
		}
	}
	results := make(chan error, len(members))
	for _, member := range members {
		go func() { results <- p.tell(ctx, member, c) }()
	}
	for range members {
		select {
		case err = <-results:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err == nil {
			break
		}
	}
	return err
}

func (p *Peer) tell(ctx context.Context, member string, c condition) error {
	if member == p.id() {
		return recordDegradation(ctx, p.Cluster.State(), member, c)
	}
	conn, err := p.Cluster.Dialer().Dial(ctx, member, degradationStream)
	if err != nil {
		return fmt.Errorf("connect to member %s: %w", member, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := json.NewEncoder(conn).Encode(c); err != nil {
		return fmt.Errorf("send to member %s: %w", member, err)
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("wait for member %s: %w", member, err)
	}
	return nil
}

// serveDegradation records a node's report. The node's ID comes from its certificate, so it can report only on itself.
func (p *Peer) serveDegradation(ctx context.Context, conn *cluster.Conn) {
	if p.witness.Load() == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	c, err := readDegradation(conn)
	if err == nil {
		err = recordDegradation(ctx, p.Cluster.State(), conn.Peer.ID, c)
	}
	if err == nil {
		_, err = conn.Write([]byte{'\n'})
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		p.Log.Debug("record a node's condition", "node", conn.Peer.ID, "err", err)
	}
}

func readDegradation(r io.Reader) (c condition, err error) {
	err = json.NewDecoder(io.LimitReader(r, 4<<10)).Decode(&c)
	return newCondition(c.Degradation, c.Unreachable), err
}

// recordDegradation writes c to the status of node, with an event if that changes its degradation.
func recordDegradation(ctx context.Context, state *store.Store, node string, c condition) error {
	return state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		st := *snap.NodeStatus(node)
		if _, known := snap.Nodes.Get(node); !known || c.isIn(&st) {
			return nil
		}
		switch name := snap.NodeName(node); {
		case st.Degraded == c.Degradation:
		case c.Reason == "":
			tx.Event(holdfast.Event{Type: holdfast.NodeRecovered, Node: node, Message: "node " + name + " has recovered"})
		default:
			tx.Event(holdfast.Event{Type: holdfast.NodeDegraded, Node: node, Message: "node " + name + " is degraded: " + c.Reason})
		}
		st.Degraded, st.Unreachable = c.Degradation, c.Unreachable
		tx.Put(&st)
		return nil
	})
}
