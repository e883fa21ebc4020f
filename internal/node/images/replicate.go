package images

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// PeerPath is where a node serves its images to other nodes, on the cluster port.
const PeerPath = "/images"

// peers returns the nodes whose image stores are tried before a registry: all others that are not
// dead.
func (cfg Config) peers() []image.Peer {
	if cfg.Transport == nil {
		return nil
	}
	snap := cfg.State.Snapshot()
	var all []image.Peer
	for id, n := range snap.Nodes.All("") {
		if id == cfg.NodeID || !n.Address.IsValid() || snap.NodeStatus(id).Dead() {
			continue
		}
		all = append(all, image.Peer{Name: n.Name, URL: "https://" + id + PeerPath, Transport: cfg.Transport})
	}
	return all
}

// PeerHandler serves the node's images to other nodes.
func (m *Manager) PeerHandler() http.Handler { return http.StripPrefix(PeerPath, m.store.ReadOnly()) }

// replicateEvery is the minimum interval between checks for images to copy.
const replicateEvery = time.Second

// Replicate keeps a local copy of every built or imported image that a release references, until
// ctx is done. No registry has these images. Without copies they would be lost with their node, and
// other nodes could not take over its replicas.
func (m *Manager) Replicate(ctx context.Context) error {
	told := map[string]bool{}
	for snap := m.state.Snapshot(); ; {
		late := false
		for _, ref := range imagesOf(snap) {
			err := m.settle(ctx, ref)
			if err == nil {
				continue
			}
			if late = true; !told[ref] && ctx.Err() == nil {
				m.log.Warn("replicate a local image", "image", ref, "err", err)
				told[ref] = true
			}
		}
		if pause.For(ctx, replicateEvery) != nil {
			return nil
		}
		if late { // the node that has it may be back before anything else changes
			snap = m.state.Snapshot()
			continue
		}
		var err error
		if snap, err = m.state.Wait(ctx, snap.Revision); err != nil {
			return nil //nolint:nilerr // ctx is done
		}
	}
}

// settle calls EnsureCopy until it has succeeded once.
func (m *Manager) settle(ctx context.Context, ref string) error {
	if _, done := m.settled.Load(ref); done {
		return nil
	}
	err := m.EnsureCopy(ctx, ref)
	if err == nil {
		m.settled.Store(ref, true)
	}
	return err
}

// EnsureCopy copies an image to this node, unless it is here already or a registry has it.
func (m *Manager) EnsureCopy(ctx context.Context, ref string) error {
	if _, err := m.store.Get(ctx, ref); err == nil {
		return nil
	}
	if !image.IsBuild(ref) && !strings.HasPrefix(ref, image.LocalHost+"/") {
		if brought, err := image.IsImported(ctx, ref, m.peers()); err != nil || !brought {
			return err
		}
	}
	_, err := m.Ensure(ctx, ref, "")
	return err
}

// imagesOf returns the images of all releases.
func imagesOf(snap *store.Snapshot) (refs []string) {
	for _, r := range snap.Releases.All("") {
		for _, ref := range r.Spec.ImageRefs() {
			if *ref != "" {
				refs = append(refs, *ref)
			}
		}
	}
	return refs
}
