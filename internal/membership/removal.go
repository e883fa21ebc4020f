package membership

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// removal is the error that says when and by whom this node was removed from its cluster.
type removal struct{ error }

func (r removal) Unwrap() error { return r.error }

// IsRemoval reports whether err says that this node was removed from its cluster.
func IsRemoval(err error) bool { return errors.As(err, new(removal)) }

func removedBy(a *holdfast.Principal) error {
	return holdfast.Errorf(holdfast.ErrForbidden, "this node was removed from the cluster at %s by %s", a.Removed.UTC().Format(time.RFC3339), a.By)
}

// Readmit implements cluster.Registrar. A node that the state still admits gets a new certificate,
// even if its own has expired.
func (ms *Membership) Readmit(ctx context.Context, req cluster.ReadmitRequest) (cluster.ReadmitResponse, error) {
	state, held := ms.state.Load(), ms.backend.Load()
	authority, err := cluster.ReadAuthority(ms.dir)
	if state == nil || err != nil || held == nil || !(*held).HasLeader() { // a partitioned member may have missed that the node joined again
		return cluster.ReadmitResponse{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node is not a member, or not yet: try another node")
	}
	id, err := authority.Holder(req)
	if err != nil {
		return cluster.ReadmitResponse{}, err
	}
	var a *holdfast.Principal
	err = state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		a, _ = snap.Principals.Get(id.Key())
		if a != nil && !a.Removed.IsZero() { // the node will delete its cluster data, so confirm with a quorum: this member may be behind
			tx.Depend(a)
			tx.Serialize("readmit")
		}
		return nil
	})
	if err != nil {
		return cluster.ReadmitResponse{}, err
	}
	if a != nil && !a.Removed.IsZero() {
		return cluster.ReadmitResponse{}, removedBy(a)
	}
	if err := cluster.Admitted(a, id); err != nil {
		return cluster.ReadmitResponse{}, err
	}
	cert, err := ms.sign(req.Request, id)
	return cluster.ReadmitResponse{Certificate: cert}, err
}

// readmit asks the members whether this node still belongs to the cluster, and returns a removal if
// not. It replaces an expired certificate.
func (ms *Membership) readmit(ctx context.Context) error {
	failed := holdfast.Errorf(holdfast.ErrUnavailable, "no cluster member is known")
	for _, member := range ms.OtherMembers() {
		addr, err := ms.address(member)
		if err != nil {
			continue
		}
		cert, err := cluster.Readmit(ctx, addr, member, ms.creds)
		switch {
		case errors.Is(err, holdfast.ErrForbidden):
			return removal{err}
		case err != nil:
			failed = err
		case ms.creds.Expired():
			return ms.creds.Renew(cert)
		default:
			return nil
		}
	}
	return failed
}

// removalCheckEvery is how often a disconnected node asks whether it was removed. Members close a
// removed node's connections without giving a reason.
const removalCheckEvery = 5 * time.Second

// WatchRemoval asks the members whether this node was removed, whenever isCut reports that it is
// disconnected. It returns a removal, or ctx's cause.
func (ms *Membership) WatchRemoval(ctx context.Context, isCut func() bool) error {
	for pause.For(ctx, pause.Aligned(removalCheckEvery)) == nil {
		if err := ms.checkRecovered(ctx, (*holdfast.NodeStatus).Dead); err != nil {
			return err
		}
		if !isCut() {
			continue
		}
		if err := ms.readmit(ctx); IsRemoval(err) {
			return err
		}
	}
	return context.Cause(ctx)
}

// recoveryCheckTimeout is how long checkRecovered waits for members that do not respond.
const recoveryCheckTimeout = 2 * time.Second

// checkRecovered returns a removal if one of the members that ask selects has recovered the cluster
// without this node. Former members that return together have a quorum among themselves, and would
// otherwise run a second copy of the cluster.
func (ms *Membership) checkRecovered(ctx context.Context, ask func(*holdfast.NodeStatus) bool) error {
	state := ms.state.Load()
	if state == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, recoveryCheckTimeout)
	defer cancel()
	asking, ctx := errgroup.WithContext(ctx)
	for id, st := range state.Snapshot().NodeStatuses.All("") {
		addr, err := ms.address(id)
		if err != nil || id == ms.id || st.Role != holdfast.RoleMember || !ask(st) {
			continue
		}
		asking.Go(func() error {
			if _, err := cluster.Readmit(ctx, addr, id, ms.creds); errors.Is(err, holdfast.ErrForbidden) {
				return removal{err}
			}
			return nil
		})
	}
	return asking.Wait()
}

// usedTokenFile stores the ID of the last join token that took effect.
func (ms *Membership) usedTokenFile() string { return filepath.Join(ms.dir, "token-id") }

// errRejoin marks a removal after which the agent joins at once, with the token that it was given.
var errRejoin = errors.New("this node is rejoining the cluster")

// CheckNewToken handles a node that has credentials and is started with a join token that it has
// not used. It returns a removal with errRejoin if the member at --join has removed the node or
// never knew it. After a restore the node has no other way to find out.
func (ms *Membership) CheckNewToken(ctx context.Context) error {
	if ms.cfg.Join == "" {
		return nil
	}
	token, err := cluster.ParseToken(ms.cfg.Token)
	if used, _ := os.ReadFile(ms.usedTokenFile()); err != nil || string(used) == token.ID {
		return err
	}
	switch _, err := cluster.Readmit(ctx, ms.cfg.Join, "", ms.creds); {
	case errors.Is(err, holdfast.ErrForbidden):
		return removal{errors.Join(err, errRejoin)}
	case errors.Is(err, holdfast.ErrNotFound):
		return removal{errors.Join(err, recovery.ErrSuperseded, errRejoin)}
	case err != nil:
		ms.cfg.Log.Warn("join token not used: this node has joined before and the --join address does not respond; the next start will retry", "err", err)
		return nil
	}
	ms.cfg.Log.Info("the join token is not needed: this node is already in the cluster")
	return durable.Write(ms.usedTokenFile(), []byte(token.ID))
}

// removedFile stores why the node was removed, until it joins a cluster again.
func (cfg Config) removedFile() string { return cfg.dir("removed") }

// Leave deletes the data of the cluster that the node was removed from. why is the removal. Leave
// returns nil if the agent should join again now, and otherwise the error to exit with.
func (cfg Config) Leave(why error) error {
	if err := durable.Write(cfg.removedFile(), []byte(why.Error()+"\n")); err != nil {
		return errors.Join(why, err)
	}
	kept, err := recovery.KeepSuperseded(why, cfg.DataDir, cfg.ClusterDir(), cfg.EtcdDir(), cfg.SessionDir)
	if err != nil {
		return errors.Join(why, err)
	}
	if kept != "" {
		cfg.Log.Warn("kept the former state, sessions and cluster keys: delete them once you have verified the recovered cluster", "dir", kept)
	}
	err = errors.Join(os.RemoveAll(cfg.ClusterDir()), os.RemoveAll(cfg.EpochFile), etcd.Remove(cfg.EtcdDir()))
	if errors.Is(why, errRejoin) {
		return err
	}
	return errors.Join(err, cfg.wasRemoved())
}

// wasRemoved returns ErrConflict on a node that was removed from its cluster and has joined none
// since.
func (cfg Config) wasRemoved() error {
	why, err := os.ReadFile(cfg.removedFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the node's removal record: %w", err)
	}
	return holdfast.Errorf(holdfast.ErrConflict, "%s, and no longer runs replicas. To rejoin, start its agent with --join and a new --token; to delete its volumes and all other data, run "+
		"`holdfast agent uninstall --purge`; to start a new cluster, remove %s", strings.TrimSpace(string(why)), cfg.removedFile())
}
