package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// backend is the state as a member has it: its own engine, or the external etcd.
type backend interface {
	store.KV
	HasLeader() bool
}

func (ms *Membership) setBackend(h backend) { ms.backend.Store(&h) }

// State returns the cluster state, or nil until OpenStore has read it.
func (ms *Membership) State() *store.Store { return ms.state.Load() }

// KV returns the key-value store behind State. Call it after OpenStore.
func (ms *Membership) KV() store.KV { return ms.kv }

// Engine returns the node's etcd member once it has a quorum. It is nil on workers and with an external etcd.
func (ms *Membership) Engine() *etcd.Engine { return ms.engine.Load() }

// BootedEngine is like Engine, but also returns a member that still waits for a quorum.
func (ms *Membership) BootedEngine() *etcd.Engine { return ms.booted.Load() }

// openStore waits for the state as long as the node belongs to its cluster.
func (ms *Membership) OpenStore(ctx context.Context, leaseResumed bool) error {
	if ms.creds.Expired() { // it was off for longer than that was good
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
	// No agent has held a lease since the machine booted. Nothing may start that a recovered cluster runs already.
	return ms.checkRecovered(ctx, func(*holdfast.Standing) bool { return true })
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
	// What is still to be written when ctx ends, the last statuses, needs a store that follows.
	follow, stop := context.WithCancel(context.WithoutCancel(ctx))
	ms.stopFollow = stop
	var state *store.Store
	err := ms.retry(ctx, "read the state", func() (err error) {
		state, err = store.Open(follow, ms.kv, store.WithLog(ms.cfg.Log))
		return err
	})
	if err != nil {
		return err
	}
	ms.state.Store(state)
	if n := skew.TooFar(ms.cfg.Version, state.Snapshot(), ms.id); n != nil { // no error: all may have been installed anew while they were off
		ms.cfg.Log.Warn("versions may be one minor release apart: install a nearer one", "this", ms.cfg.Version, "node", n.Name, "runs", n.Version)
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

// openKV opens the state where it is: here, on a node that holds it, in an external etcd, or at a member.
func (ms *Membership) openKV(ctx context.Context) (err error) {
	if ms.cfg.external() {
		return ms.openExternal(ctx)
	}
	dir := ms.cfg.EtcdDir()
	if ms.creds.Member() {
		var join map[string]string
		if !etcd.Exists(dir) && len(ms.OtherMembers()) > 0 {
			err := ms.retry(ctx, "take a seat among the members", func() (err error) {
				join, err = ms.requestMembership(ctx)
				return err
			})
			if err != nil {
				return err
			}
		}
		engine, err := etcd.Start(ctx, etcd.Config{Dir: dir, Name: ms.id, Peers: ms.enginePeers(join), Booted: ms.booted.Store, Log: ms.cfg.Log})
		if errors.Is(err, etcd.ErrRemoved) { // its seat was taken while it was away; whether it gets another is its role's to say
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
		return ms.holdEncrypted(engine)
	}
	if err := etcd.Remove(dir); err != nil { // its seat was taken: until then its certificate is a member's
		return err
	}
	ms.kv = remote.Dial(ms.dialMember)
	return nil
}

// encryptedBackend is a holder whose values are encrypted at rest.
type encryptedBackend struct {
	*store.Encrypted
	engine backend
	ca     string // fingerprint of the CA whose key encrypts
}

func (h *encryptedBackend) HasLeader() bool { return h.engine.HasLeader() }

// holdEncrypted makes engine this member's state. All reads and writes pass the encryption. On an error it closes engine.
func (ms *Membership) holdEncrypted(engine backend) error {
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
	return nil, cmp.Or(failed, holdfast.Errorf(holdfast.ErrUnavailable, "no member of the cluster is known"))
}

// ReadQuorum succeeds if a quorum confirms a read.
func (ms *Membership) ReadQuorum(ctx context.Context) error {
	if engine := ms.engine.Load(); engine != nil && !engine.HasLeader() { // etcd would log each attempt
		return recovery.ErrNoQuorum
	}
	_, _, err := ms.kv.Range(ctx, "\x00")
	return err
}

// WaitsForOthers tells a missing quorum from a member that is slow to read its own files.
func (ms *Membership) WaitsForOthers() bool {
	if engine := ms.booted.Load(); engine != nil {
		return len(engine.Members()) > 1
	}
	return !etcd.Exists(ms.cfg.EtcdDir()) && (ms.cfg.external() || len(ms.OtherMembers()) > 0)
}

// WatchEngine ends the agent when its store can no longer read or write its files: only a new process helps.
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
