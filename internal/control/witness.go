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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/store"
)

// Witness is what a member hears of the nodes: it acknowledges their beats, and writes into the store who is silent.
// Whether that makes a node suspect or dead is for the plan to say. Safe for concurrent use.
type Witness struct {
	store *store.Store
	node  string
	now   func() time.Duration
	log   *slog.Logger

	mu     sync.Mutex
	ear    *liveness.Witness
	opened bool // its record is its own: no write of an earlier life can come behind it
}

// NewWitness returns the witness of member node. now is the machine's monotonic clock, suspended time included.
func NewWitness(s *store.Store, node string, now func() time.Duration, log *slog.Logger) *Witness {
	return &Witness{store: s, node: node, now: now, log: log, ear: liveness.NewWitness(node, now())}
}

// Hear takes a beat, and reports whether to acknowledge it. Nothing is acknowledged before Run has taken over the votes
// of this member's earlier life.
func (w *Witness) Hear(b liveness.Beat) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opened && w.ear.Hear(w.now(), b)
}

// Serve takes the beats that node sends over conn, until it ends.
func (w *Witness) Serve(node string, conn io.ReadWriter) error {
	var beat [liveness.BeatSize]byte
	for {
		if _, err := io.ReadFull(conn, beat[:]); err != nil {
			return fmt.Errorf("hear node %s: %w", node, err)
		}
		b := liveness.ParseBeat(node, beat)
		if !w.Hear(b) {
			continue
		}
		if _, err := conn.Write(binary.BigEndian.AppendUint64(nil, b.Seq)); err != nil {
			return fmt.Errorf("acknowledge node %s: %w", node, err)
		}
	}
}

// Run keeps the member's record as it hears the nodes, until ctx ends.
func (w *Witness) Run(ctx context.Context) error {
	tick := time.NewTicker(liveness.BeatEvery(liveness.DefaultLease))
	defer tick.Stop()
	for {
		if err := w.report(ctx); err != nil && ctx.Err() == nil {
			w.log.Warn("write what this member hears", slog.Any("err", err))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// report writes the record, when it changed and, once, whether or not.
func (w *Witness) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, liveness.DefaultLease)
	defer cancel()
	err := w.store.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		was, known := snap.Witnesses.Get(w.node)
		record := w.hearing(snap, was)
		if w.isOpen() && known && maps.Equal(was.Silent, record.Silent) {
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

// hearing is what the record is to say now; votes that are due bind from here on.
func (w *Witness) hearing(snap *store.Snapshot, was *holdfast.Witness) *holdfast.Witness {
	w.mu.Lock()
	defer w.mu.Unlock()
	var nodes []*holdfast.Node
	for _, n := range snap.Nodes.All("") {
		nodes = append(nodes, n)
	}
	now := w.now()
	w.ear.Nodes(now, nodes, snap.Standing)
	if !w.opened && was != nil {
		w.ear.Restore(was)
	}
	return w.ear.Report(now)
}
