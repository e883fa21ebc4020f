package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// outline is the summary that a worker saves to disk, so that it can show its replicas and their
// logs after starting without quorum. It has no specs or secrets.
type outline struct {
	Nodes     []*holdfast.Node
	Standings []*holdfast.NodeStatus
	Replicas  []*holdfast.Replica
	Statuses  []*holdfast.Status
}

const (
	outlineFile  = "outline.json"
	outlineEvery = 10 * time.Second
)

// KeepOutline saves the nodes, and the replicas of node, in dir when the state has changed, until ctx ends.
func KeepOutline(ctx context.Context, dir string, state *store.Store, node string, log *slog.Logger) error {
	for revision := int64(0); ; {
		snap, err := state.Wait(ctx, revision)
		if err != nil {
			return err
		}
		revision = snap.Revision
		if err := saveOutline(dir, snap, node); err != nil {
			log.Warn("save the list of this node's replicas", "err", err)
		}
		if err := pause.For(ctx, pause.Aligned(outlineEvery)); err != nil {
			return err
		}
	}
}

func saveOutline(dir string, snap *store.Snapshot, node string) error {
	var o outline
	for id, n := range snap.Nodes.All("") {
		if !snap.Removed(id) {
			o.Nodes, o.Standings = append(o.Nodes, n), append(o.Standings, snap.NodeStatus(id))
		}
	}
	for id, r := range snap.Replicas.All("") {
		if st, ok := snap.Statuses.Get(id); ok && r.Node == node {
			o.Statuses = append(o.Statuses, st)
			o.Replicas = append(o.Replicas, &holdfast.Replica{
				ID: id, App: r.App, Service: r.Service, Release: r.Release, Slot: r.Slot, Node: node, Desired: r.Desired, Created: r.Created,
			})
		}
	}
	text, err := json.Marshal(o)
	if err != nil {
		return err
	}
	return durable.Write(filepath.Join(dir, outlineFile), text)
}

// ReadOutline returns the outline saved by KeepOutline, or an empty snapshot if there is none.
func ReadOutline(dir string) (*store.Snapshot, error) {
	var o outline
	text, err := os.ReadFile(filepath.Join(dir, outlineFile))
	if err == nil {
		err = json.Unmarshal(text, &o)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", filepath.Join(dir, outlineFile), err)
	}
	var records []any
	for _, n := range o.Nodes {
		records = append(records, n)
	}
	for _, st := range o.Standings {
		records = append(records, st)
	}
	for _, st := range o.Statuses {
		records = append(records, st)
	}
	for _, r := range o.Replicas {
		records = append(records, r, &holdfast.App{Name: r.App}, &holdfast.Service{App: r.App, Name: r.Service, Release: r.Release})
	}
	return store.NewSnapshot(0, records...), nil
}
