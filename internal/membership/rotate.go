package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/rotation"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Requests from nodes to members during a CA rotation. Both take the holdfast.Rotation that the
// node has seen.
const (
	rotationKeyPath  = "/cluster/rotation/key" // the new private key never enters the state, which the old key decrypts
	rotationDonePath = "/cluster/rotation/done"
)

// NewCA implements server.Config.NewCA.
func (ms *Membership) NewCA() (holdfast.Rotation, error) {
	ms.authorityMu.Lock()
	defer ms.authorityMu.Unlock()
	current, err := cluster.ReadAuthority(ms.dir)
	if errors.Is(err, holdfast.ErrNotFound) {
		err = holdfast.Errorf(holdfast.ErrInvalid, "this node does not have the CA's key: run the command on a member (holdfast node ls)")
	}
	if err != nil {
		return holdfast.Rotation{}, err
	}
	now := time.Now()
	next, err := cluster.NewAuthority(ms.creds.Identity().Cluster+" "+now.UTC().Format(time.RFC3339), now)
	if err != nil {
		return holdfast.Rotation{}, err
	}
	return holdfast.Rotation{Old: current.Signer(), New: next.Signer(), Origin: ms.id}, cluster.SaveAuthority(ms.dir, current.WithKeys(next))
}

// FollowRotation does this node's part of CA rotations. It returns ErrRestart to enter a phase:
// etcd reads its trusted roots only when it starts, and the restart closes all connections that
// were made under the old roots.
func (ms *Membership) FollowRotation(ctx context.Context) error {
	for snap := ms.state.Load().Snapshot(); ; {
		err := ms.retry(ctx, "rotate the CA", func() error { return ms.stepRotation(ctx) })
		if err != nil {
			return err
		}
		if snap, err = ms.state.Load().Wait(ctx, snap.Revision); err != nil {
			return err
		}
	}
}

func (ms *Membership) stepRotation(ctx context.Context) error {
	snap := ms.state.Load().Snapshot()
	r := snap.Rotation()
	if r == nil {
		return nil
	}
	switch waiting := rotation.Waiting(snap); {
	case len(waiting) == 0 && ms.HoldsState():
		return ms.state.Load().Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error { rotation.Advance(snap, tx); return nil })
	case !slices.Contains(waiting, ms.id):
		return nil
	case !ms.creds.InPhase(r):
		return ms.enterPhase(ctx, *r)
	case ms.HoldsState():
		return ms.confirmPhase(ctx, ms.id, r)
	default:
		_, err := ms.postToMember(ctx, rotationDonePath, r)
		return err
	}
}

// enterPhase writes this node's credentials for r's phase, and returns ErrRestart.
func (ms *Membership) enterPhase(ctx context.Context, r holdfast.Rotation) (err error) {
	ms.authorityMu.Lock()
	defer ms.authorityMu.Unlock()
	if r.Phase == holdfast.RotationRetire && (!ms.creds.IssuedFor(&r) || ms.HoldsState() && ms.encrypted.ca != cluster.FingerprintOf(r.New)) {
		r.Phase = holdfast.RotationSwitch // its role changed meanwhile, and a member that had not switched yet served it
	}
	var authority *cluster.Authority
	if ms.HoldsState() {
		if authority, err = ms.authorityFor(ctx, &r); err != nil {
			return err
		}
		if r.Phase == holdfast.RotationRetire {
			if err := ms.encrypted.Reencrypt(ctx); err != nil {
				return fmt.Errorf("encrypt the state with the new key: %w", err)
			}
		}
	}
	if err := ms.creds.SavePhase(&r, authority); err != nil {
		return err
	}
	if !ms.creds.IssuedFor(&r) && slices.Contains(ms.creds.Trusted(), cluster.FingerprintOf(r.New)) {
		if err := ms.renew(ctx); err != nil {
			return err
		}
	}
	ms.cfg.Log.Info("enter a phase of the CA rotation", "phase", r.Phase)
	return ErrRestart
}

// authorityFor returns this member's authority with r's new key, which it fetches from another
// member if necessary.
func (ms *Membership) authorityFor(ctx context.Context, r *holdfast.Rotation) (*cluster.Authority, error) {
	own, err := cluster.ReadAuthority(ms.dir)
	if err != nil || own.HasKey(r.New) {
		return own, err
	}
	key, err := ms.postToMember(ctx, rotationKeyPath, r)
	if err != nil {
		return nil, fmt.Errorf("fetch the new CA's key: %w", err)
	}
	next, err := cluster.ParseAuthority([]byte(r.New), key)
	if err != nil {
		return nil, err
	}
	return own.WithKeys(next), nil
}

func (ms *Membership) confirmPhase(ctx context.Context, node string, seen *holdfast.Rotation) error {
	return ms.state.Load().Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if rotation.Confirm(snap, tx, node, seen) {
			return nil
		}
		return holdfast.Errorf(holdfast.ErrUnavailable, "this member has not reached phase %s of the rotation", seen.Phase)
	})
}

func (ms *Membership) serveRotation(w http.ResponseWriter, r *http.Request, peer cluster.Identity) {
	var seen holdfast.Rotation
	switch err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&seen); {
	case err != nil:
		http.Error(w, "read request: "+err.Error(), http.StatusBadRequest)
	case ms.state.Load() == nil || !ms.HoldsState():
		http.Error(w, "this node is not a member", http.StatusServiceUnavailable)
	case r.URL.Path == rotationDonePath:
		if err := ms.confirmPhase(r.Context(), peer.ID, &seen); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	case !ms.IsMember(peer):
		ms.cfg.Log.Warn("refused a request for the CA key", "peer", peer.String())
		http.Error(w, "for members only", http.StatusForbidden)
	default:
		authority, err := cluster.ReadAuthority(ms.dir)
		if err != nil || !authority.HasKey(seen.New) {
			http.Error(w, "this member does not have that key", http.StatusServiceUnavailable)
			return
		}
		_, key := authority.Encode()
		w.Write(key) //nolint:errcheck // the client is gone
	}
}
