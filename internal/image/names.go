package image

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// AdoptName makes the tag ref name the image that was most recently built, imported or tagged under it, here or on one of peers. It
// copies that image if necessary. The peers must be trusted, because they decide what the name means.
//
// It does nothing if ref has a digest or was pulled from a registry. It ignores peers that do not respond, and images for other
// platforms.
func (s *Store) AdoptName(ctx context.Context, ref string, peers []Peer) error {
	r, err := ParseRef(ref)
	if err != nil || r.Digest != "" {
		return err
	}
	_, rec, err := s.find(r)
	if err == nil && (!rec.Imported || IsBuild(ref)) {
		return nil
	}
	newest, ok := s.newerName(ctx, r, peers)
	if !ok {
		return nil
	}
	pinned := r.Pin(newest.digest)
	_, err = s.Pull(ctx, pinned, PullOptions{Policy: neverPull, Peers: peers})
	if errors.Is(err, holdfast.ErrUnsupported) || errors.Is(err, holdfast.ErrNotFound) { // the latter for a missing entry of an index
		return nil
	}
	if err != nil {
		return fmt.Errorf("copy image %s from %s: %w", r, newest.repo.name, err)
	}
	return s.change(func(idx *index) error {
		rec, ok := idx.Images[newest.digest]
		if was, named := idx.Refs[r.String()]; ok && (!named || was.Pulled.Before(newest.named)) {
			rec.Imported = true
			idx.put(r, newest.digest, rec, newest.named)
			delete(idx.Refs, pinned)
		}
		return nil
	})
}

// ClaimName makes this store's tag ref more recent than that of any of peers, even if their clocks are ahead. Call it after giving
// the tag to an image.
func (s *Store) ClaimName(ctx context.Context, ref string, peers []Peer) error {
	r, err := ParseRef(ref)
	if err != nil || r.Digest != "" {
		return err
	}
	newest, ok := s.newerName(ctx, r, peers)
	if !ok {
		return nil
	}
	return s.change(func(idx *index) error {
		if to, named := idx.Refs[r.String()]; named {
			idx.Refs[r.String()] = target{to.Digest, newest.named.Add(time.Nanosecond)}
		}
		return nil
	})
}

// newerName returns the imported image that a peer has most recently given the tag ref, if that was later than this store did.
func (s *Store) newerName(ctx context.Context, ref Ref, peers []Peer) (newest offer, ok bool) {
	offers, _ := askPeers(ctx, ref, peers) // a node that is down must not stop deployments
	newest.named = s.pulled(ref)
	for _, o := range offers {
		if o.imported && (newest.named.IsZero() || o.named.After(newest.named)) {
			newest, ok = o, true
		}
	}
	return newest, ok
}
