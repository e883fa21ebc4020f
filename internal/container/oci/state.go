//go:build linux

package oci

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// record is the stored state of a sandbox or container.
type record struct {
	Boot      string           `json:"boot"`
	Starting  bool             `json:"starting,omitempty"` // Start has not returned; the next Runtime removes the container
	Status    container.Status `json:"status"`
	Spec      container.Spec   `json:"spec"`
	StartTime uint64           `json:"startTime,omitempty"` // of the main process, in ticks since boot; detects PID reuse
}

// save durably writes b's record.
func (r *Runtime) save(b *box) error {
	b.Boot, b.Starting = r.cfg.BootID, b.starting
	text, err := json.Marshal(b.record)
	if err != nil {
		return fmt.Errorf("encode state of %s: %w", b.Status.ID, err)
	}
	if err := durable.Write(b.path(r, "state.json"), text); err != nil {
		return fmt.Errorf("write state of %s: %w", b.Status.ID, err)
	}
	return nil
}

// load adopts the sandboxes and containers recorded on disk.
func (r *Runtime) load() error {
	entries, err := os.ReadDir(r.path("box"))
	if err != nil {
		return fmt.Errorf("read state: %w", err)
	}
	for _, e := range entries {
		b := &box{ended: make(chan struct{})}
		b.Status.ID = e.Name()
		if b.cgroup, err = cgroup.New(r.cfg.CgroupParent, e.Name()); err != nil {
			return err
		}
		text, err := os.ReadFile(b.path(r, "state.json"))
		if err == nil {
			err = json.Unmarshal(text, &b.record)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.cfg.Log.Warn("removing container with unreadable state", "container", e.Name(), "err", err)
		}
		b.Status.ID = e.Name()
		if err != nil || b.Starting || b.Boot != r.cfg.BootID {
			r.sweep(b)
			continue
		}
		r.boxes[b.Status.ID] = b
	}
	r.sweepNets()
	for _, b := range r.boxes {
		if err := r.adopt(b); err != nil {
			return fmt.Errorf("adopt container %s: %w", b.Status.ID, err)
		}
	}
	return nil
}

// sweep removes the remains of a container that failed to start or is from an earlier boot.
func (r *Runtime) sweep(b *box) {
	ctx := context.Background()
	if err := errors.Join(r.killOrphans(ctx, b.Status.ID), r.discard(ctx, b)); err != nil {
		r.cfg.Log.Warn("remove container leftovers", "container", b.Status.ID, "err", err)
	}
}

// sweepNets removes network namespaces that no sandbox or container has.
func (r *Runtime) sweepNets() {
	used := map[string]bool{}
	for _, b := range r.boxes {
		used[b.Status.Sandbox.ID] = true
	}
	entries, err := os.ReadDir(r.path("net"))
	if err != nil {
		r.cfg.Log.Warn("sweep network namespaces", "err", err)
	}
	for _, e := range entries {
		if !used[e.Name()] {
			if err := r.dropNet(e.Name()); err != nil {
				r.cfg.Log.Warn("sweep network namespace", "sandbox", e.Name(), "err", err)
			}
		}
	}
}

// adopt takes over a container that a previous Runtime started.
func (r *Runtime) adopt(b *box) error {
	switch b.Status.Phase {
	case container.Prewarmed:
		return nil
	case container.Exited:
		close(b.ended)
		return nil
	}
	var err error
	log := stdio.NewLog(b.Spec.Log, r.cfg.Now)
	if b.Spec.OCI.Process.Terminal {
		b.io, _ = stdio.OpenTerminal(nil, log) // a terminal does not survive a restart
	} else if b.io, err = stdio.ReopenFIFOs(b.path(r), nil, log); err != nil {
		return fmt.Errorf("open output: %w", err)
	}
	b.io.Start(nil, nil)
	b.pidfd, err = openPID(b.Status.PID, b.StartTime)
	if err != nil {
		return err
	}
	if b.pidfd != nil {
		r.cfg.Children.Add(b.Status.PID)
	}
	r.work.Go(func() { r.follow(b) })
	return nil
}
