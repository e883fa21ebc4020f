package control

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Witness acknowledges the nodes' heartbeats on a member and writes the member's liveness report.
// The planner decides whether a node is suspect or dead. It is safe for concurrent use.
type Witness struct {
	store *store.Store
	node  string
	now   func() time.Duration
	log   *slog.Logger

	mu     sync.Mutex
	state  *liveness.Witness
	opened bool // the report was rewritten, so no write from a previous run can still commit
}

// NewWitness returns the witness of member node. now is the machine's monotonic clock, suspended time included.
func NewWitness(s *store.Store, node string, now func() time.Duration, log *slog.Logger) *Witness {
	return &Witness{store: s, node: node, now: now, log: log, state: liveness.NewWitness(node, now())}
}

// Receive handles a heartbeat and reports whether to acknowledge it. It acknowledges nothing until
// Run has restored the votes from this member's previous run.
func (w *Witness) Receive(b liveness.Heartbeat) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opened && w.state.Receive(w.now(), b)
}

// Serve handles the heartbeats that node sends over conn, until conn fails.
func (w *Witness) Serve(node string, conn io.ReadWriter) error {
	var beat [liveness.HeartbeatSize]byte
	for {
		if _, err := io.ReadFull(conn, beat[:]); err != nil {
			return fmt.Errorf("read heartbeat of node %s: %w", node, err)
		}
		b := liveness.ParseHeartbeat(node, beat)
		if !w.Receive(b) {
			continue
		}
		if _, err := conn.Write(binary.BigEndian.AppendUint64(nil, b.Seq)); err != nil {
			return fmt.Errorf("acknowledge node %s: %w", node, err)
		}
	}
}

// Run keeps the member's liveness report up to date until ctx is done.
func (w *Witness) Run(ctx context.Context) error {
	tick := time.NewTicker(liveness.HeartbeatInterval(liveness.DefaultLease))
	defer tick.Stop()
	for {
		if err := w.report(ctx); err != nil && ctx.Err() == nil {
			w.log.Warn("write liveness report", slog.Any("err", err))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// report writes the liveness report if it changed. The first call always writes it.
func (w *Witness) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, liveness.DefaultLease)
	defer cancel()
	err := w.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		was, known := snap.LivenessReports.Get(w.node)
		record := w.currentReport(snap, was)
		if w.isOpen() && known && maps.Equal(was.Suspicions, record.Suspicions) {
			return nil
		}
		tx.Put(record)
		return nil
	})
	if err == nil {
		w.mu.Lock()
		w.opened = true
		w.mu.Unlock()
	}
	return err
}

func (w *Witness) isOpen() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opened
}

// currentReport returns the current liveness report. Votes that are due become binding.
func (w *Witness) currentReport(snap *store.Snapshot, was *holdfast.LivenessReport) *holdfast.LivenessReport {
	w.mu.Lock()
	defer w.mu.Unlock()
	var nodes []*holdfast.Node
	for _, n := range snap.Nodes.All("") {
		nodes = append(nodes, n)
	}
	now := w.now()
	w.state.Nodes(now, nodes, snap.NodeStatus)
	if !w.opened && was != nil {
		w.state.Restore(was)
	}
	return w.state.Report(now)
}
