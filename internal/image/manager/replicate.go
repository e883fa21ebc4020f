package manager

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/plan/imagecopy"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// PeerPath is where a node serves its images to other nodes, on the cluster port.
const PeerPath = "/images"

// peers returns the nodes whose image stores are tried before a registry: all others that are not
// dead.
func (cfg Config) peers(onlyMembers bool) []image.Peer {
	if cfg.Transport == nil {
		return nil
	}
	snap := cfg.State.Snapshot()
	var all []image.Peer
	for id, n := range snap.Nodes.All("") {
		if st := snap.NodeStatus(id); id == cfg.NodeID || !n.Address.IsValid() || st.Dead() || onlyMembers && st.Role != holdfast.RoleMember {
			continue
		}
		all = append(all, image.Peer{Name: n.Name, URL: "https://" + id + PeerPath, Transport: cfg.Transport})
	}
	return all
}

// PeerHandler serves the node's images to other nodes.
func (m *Manager) PeerHandler() http.Handler { return http.StripPrefix(PeerPath, m.store.ReadOnly()) }

const (
	replicateEvery = 500 * time.Millisecond // the minimum interval between checks for images to copy
	parallelCopies = 2
	maxCopyBackoff = time.Minute
	reportTimeout  = 10 * time.Second
	maxErrorText   = 300 // characters in a report
)

// Replicate copies images to this node until ctx is done, and reports in the node's health record which ones it has. Every node
// that can run a built or imported image keeps it, because no registry has it. Package imagecopy decides about the others.
func (m *Manager) Replicate(ctx context.Context) error {
	r := &replicator{Manager: m, copies: map[string]*imageCopy{}, slots: make(chan struct{}, parallelCopies)}
	defer r.running.Wait()
	for failing := false; ; {
		snap := m.state.Snapshot()
		pending := r.startCopies(ctx, snap, time.Now())
		err := r.report(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			m.log.Warn("report the node's images", "err", err)
		}
		failing = err != nil
		if pause.For(ctx, replicateEvery) != nil {
			return nil
		}
		if pending || failing {
			continue
		}
		if _, err := m.state.Wait(ctx, snap.Revision); err != nil {
			return nil //nolint:nilerr // ctx is done
		}
	}
}

// replicator is the state of Replicate.
type replicator struct {
	*Manager
	running sync.WaitGroup
	slots   chan struct{}

	mu     sync.Mutex
	copies map[string]*imageCopy // by reference
}

// imageCopy tracks an image that this node lacks and may have to copy.
type imageCopy struct {
	since   time.Time
	active  bool
	err     error // of the last attempt
	backoff time.Duration
	retry   time.Time
}

// startCopies starts the copies that are due. It reports whether any image needs another check, even if the state does not change.
func (r *replicator) startCopies(ctx context.Context, snap *store.Snapshot, now time.Time) (pending bool) {
	self, ok := snap.Nodes.Get(r.node)
	if !ok {
		return false
	}
	lacking := map[string]bool{}
	for _, rel := range snap.Releases.All("") {
		for _, ref := range rel.Spec.ImageRefs() {
			if _, settled := r.settled.Load(*ref); !settled && *ref != "" && place.RunsImages(self, &rel.Spec) {
				lacking[*ref] = true
			}
		}
	}
	delays := imagecopy.Delays(snap, self, r.store.Has)
	for ref := range delays {
		lacking[ref] = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.copies, func(ref string, c *imageCopy) bool { return !lacking[ref] && !c.active })
	for ref := range lacking {
		if r.copies[ref] == nil {
			r.copies[ref] = &imageCopy{since: now}
		}
		c := r.copies[ref]
		delay, scarce := delays[ref]
		due := scarce && now.Sub(c.since) >= delay
		if _, settled := r.settled.Load(ref); c.active || now.Before(c.retry) || settled && !due {
			continue
		}
		c.active = true
		r.running.Go(func() { r.fetch(ctx, ref, c, due) })
	}
	return len(r.copies) > 0
}

// fetch makes one attempt at c. Unless scarce is set, it copies only an image that no registry has.
func (r *replicator) fetch(ctx context.Context, ref string, c *imageCopy, scarce bool) {
	r.slots <- struct{}{}
	defer func() { <-r.slots }()
	var err error
	if scarce {
		_, err = r.Ensure(ctx, ref, "")
	} else {
		err = r.settle(ctx, ref)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && c.err == nil && ctx.Err() == nil {
		r.log.Warn("copy an image", "image", ref, "err", err)
	}
	if c.active, c.err = false, err; err != nil {
		c.backoff = min(max(2*c.backoff, time.Second), maxCopyBackoff)
		c.retry = time.Now().Add(c.backoff)
	}
}

// report updates the node's health record, if it is out of date.
func (r *replicator) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return r.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		h := holdfast.NodeHealth{Node: r.node}
		if was, ok := snap.Health.Get(r.node); ok {
			h = *was
		}
		if is := r.status(snap, h.Images); !reflect.DeepEqual(is, h.Images) {
			h.Images = is
			tx.Put(&h)
		}
		return nil
	})
}

// status describes the images that services need. It keeps the errors of was, whose text may differ on each attempt.
func (r *replicator) status(snap *store.Snapshot, was holdfast.ImageStatus) (is holdfast.ImageStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for ref := range imagecopy.Needed(snap) {
		id := imagecopy.ID(ref)
		if r.store.Has(ref) {
			is.Stored = append(is.Stored, id)
		} else if c := r.copies[ref]; c != nil && c.err != nil {
			if is.Errors == nil {
				is.Errors = map[string]string{}
			}
			is.Errors[id] = cmp.Or(was.Errors[id], fmt.Sprintf("%.*s", maxErrorText, strings.TrimPrefix(c.err.Error(), "pull "+ref+": ")))
		}
	}
	slices.Sort(is.Stored)
	is.Stored = slices.Compact(is.Stored)
	return is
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
