package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// backend is a member's access to the state: its own etcd member, or the external etcd.
type backend interface {
	store.KV
	HasLeader() bool
}

func (ms *Membership) setBackend(h backend) { ms.backend.Store(&h) }

// State returns the cluster state, or nil until OpenStore has read it.
func (ms *Membership) State() *store.Store { return ms.state.Load() }

// KV returns the key-value store behind State. Call it after OpenStore.
func (ms *Membership) KV() store.KV { return ms.kv }

// Engine returns the node's etcd member once it has a quorum. It is nil on workers and with an
// external etcd.
func (ms *Membership) Engine() *etcd.Engine { return ms.engine.Load() }

// BootedEngine is like Engine, but also returns a member that still waits for a quorum.
func (ms *Membership) BootedEngine() *etcd.Engine { return ms.booted.Load() }

// OpenStore opens the cluster state. It waits as long as necessary, unless the node turns out to be
// removed. leaseResumed says that an earlier agent of this boot held a lease.
func (ms *Membership) OpenStore(ctx context.Context, leaseResumed bool) error {
	if ms.creds.Expired() { // the node was off for longer than its certificate was valid
		if err := ms.retry(ctx, "renew the expired certificate", func() error { return ms.readmit(ctx) }); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if err := ms.WatchRemoval(ctx, func() bool { return true }); IsRemoval(err) {
			cancel(err)
		}
	}()
	err := ms.openState(ctx)
	if why := context.Cause(ctx); IsRemoval(why) {
		return why
	}
	if err != nil || !ms.HoldsState() || leaseResumed {
		return err
	}
	// No agent has held a lease since the machine booted. Do not start replicas that a recovered
	// cluster already runs.
	return ms.checkRecovered(ctx, func(*holdfast.NodeStatus) bool { return true })
}

// CloseStore closes whatever OpenStore has opened, even if it failed.
func (ms *Membership) CloseStore() error {
	if ms.stopFollow == nil {
		return nil
	}
	ms.stopFollow()
	return ms.kv.Close()
}

func (ms *Membership) openState(ctx context.Context) error {
	if err := ms.openKV(ctx); err != nil {
		return err
	}
	// The last statuses are written after ctx is done, and need a store that is still current.
	follow, stop := context.WithCancel(context.WithoutCancel(ctx))
	ms.stopFollow = stop
	now := ms.cfg.Now
	if now == nil {
		now = time.Now
	}
	var state *store.Store
	err := ms.retry(ctx, "read the state", func() (err error) {
		state, err = store.Open(follow, ms.kv, store.WithLog(ms.cfg.Log), store.WithNow(now))
		return err
	})
	if err != nil {
		return err
	}
	ms.state.Store(state)
	if n := skew.TooFar(ms.cfg.Version, state.Snapshot(), ms.id); n != nil { // not an error: all nodes may have been reinstalled while off
		ms.cfg.Log.Warn("versions may be at most one minor release apart: install a closer version", "this", ms.cfg.Version, "node", n.Name, "runs", n.Version)
	}
	if !ms.HoldsState() {
		return nil
	}
	engine := ms.engine.Load()
	if engine != nil {
		if err := ms.retry(ctx, "announce the address", func() error { return engine.Readdress(ctx, ms.url()) }); err != nil {
			return err
		}
	}
	if err := ms.admitFounder(ctx); err != nil || engine != nil {
		return err
	}
	return ms.saveExternal()
}

// openKV connects to the state: the node's own etcd member, an external etcd or, on a worker,
// another member.
func (ms *Membership) openKV(ctx context.Context) (err error) {
	if ms.cfg.external() {
		return ms.openExternal(ctx)
	}
	dir := ms.cfg.EtcdDir()
	if ms.creds.Member() {
		var join map[string]string
		if !etcd.Exists(dir) && len(ms.OtherMembers()) > 0 {
			err := ms.retry(ctx, "join the etcd cluster", func() (err error) {
				join, err = ms.requestMembership(ctx)
				return err
			})
			if err != nil {
				return err
			}
		}
		engine, err := etcd.Start(ctx, etcd.Config{Dir: dir, Name: ms.id, Peers: ms.enginePeers(join), Booted: ms.booted.Store, Log: ms.cfg.Log})
		if errors.Is(err, etcd.ErrRemoved) { // removed from etcd while it was off; its role decides whether it is added again
			return errors.Join(ErrRestart, etcd.Remove(dir), ms.becomeWorker(ctx))
		}
		if err != nil && join != nil && !etcd.Exists(dir) && pause.For(ctx, time.Second) == nil {
			// etcd compares join with the list of any one member, which may be behind.
			return &Restart{Reason: "joining etcd failed: " + err.Error(), Between: func() error { return etcd.Remove(dir) }}
		}
		if err != nil {
			return err
		}
		ms.engine.Store(engine)
		return ms.useEncrypted(engine)
	}
	if err := etcd.Remove(dir); err != nil { // a worker's certificate means that etcd has removed this node
		return err
	}
	ms.kv = remote.Dial(ms.dialMember)
	return nil
}

// encryptedBackend is a backend whose values are encrypted at rest.
type encryptedBackend struct {
	*store.Encrypted
	engine backend
	ca     string // fingerprint of the CA whose key encrypts
}

func (h *encryptedBackend) HasLeader() bool { return h.engine.HasLeader() }

// useEncrypted makes engine this member's backend, with encryption for all reads and writes. On an
// error it closes engine.
func (ms *Membership) useEncrypted(engine backend) error {
	authority, err := cluster.ReadAuthority(ms.dir)
	if err != nil {
		engine.Close()
		return err
	}
	ms.encrypted = &encryptedBackend{Encrypted: store.Encrypt(engine, authority.StateKeys()), engine: engine, ca: authority.Fingerprint()}
	ms.kv = ms.encrypted
	ms.setBackend(ms.encrypted)
	return nil
}

// dialMember connects to the store of any member.
func (ms *Membership) dialMember(ctx context.Context) (net.Conn, error) {
	var failed error
	for _, id := range ms.OtherMembers() {
		conn, err := ms.dialer.Dial(ctx, id, storeStream)
		if err == nil {
			return conn, nil
		}
		failed = errors.Join(failed, err)
	}
	return nil, cmp.Or(failed, holdfast.Errorf(holdfast.ErrUnavailable, "no cluster member is known"))
}

// ReadQuorum succeeds if a quorum confirms a read. On a worker, it also updates DisksFull.
func (ms *Membership) ReadQuorum(ctx context.Context) error {
	if engine := ms.engine.Load(); engine != nil && !engine.HasLeader() { // etcd would log each attempt
		return recovery.ErrNoQuorum
	}
	entries, _, err := ms.kv.Range(ctx, recovery.ProbePrefix)
	if err == nil && !ms.HoldsState() {
		ms.fullDisks.Adopt(entries)
	}
	return err
}

// WaitsForOthers reports whether a slow OpenStore is waiting for other nodes, rather than reading
// the node's own files.
func (ms *Membership) WaitsForOthers() bool {
	if engine := ms.booted.Load(); engine != nil {
		return len(engine.Members()) > 1
	}
	return !etcd.Exists(ms.cfg.EtcdDir()) && (ms.cfg.external() || len(ms.OtherMembers()) > 0)
}

// WatchEngine returns an error when the node's etcd member fails, for example on an I/O error,
// which only a new process can fix. It returns ErrRestart if etcd has removed the member.
func (ms *Membership) WatchEngine(ctx context.Context) error {
	engine := ms.engine.Load()
	if engine == nil {
		return nil
	}
	select {
	case <-engine.Failed():
		if errors.Is(engine.Err(), etcd.ErrRemoved) {
			return errors.Join(ErrRestart, ms.becomeWorker(context.WithoutCancel(ctx)))
		}
		return fmt.Errorf("store: %w", engine.Err())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
