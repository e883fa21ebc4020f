package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	maintainEvery = time.Second
	// maintainBackoff is the pause after a failure or a leadership transfer. Leadership keeps
	// rotating while all members' disks are full.
	maintainBackoff = 10 * time.Second
	transferTimeout = 2 * time.Second
	// smallCommit is the size up to which commits are accepted when space is short: statuses, plans and removals.
	smallCommit = 256 << 10
)

// usage is the size of a member's database, in bytes.
type usage struct{ file, inUse, quota int64 }

func (e *Engine) usage() usage {
	db := e.server.Backend()
	return usage{db.Size(), db.SizeInUse(), e.server.Cfg.QuotaBackendBytes}
}

// nearlyFull reports whether large commits are refused. At the quota etcd refuses all commits, even
// those that remove an app.
func (u usage) nearlyFull() bool { return u.inUse > u.quota/4*3 }

// nearQuota reports whether the file size, which triggers etcd's NOSPACE alarm, is close to the
// quota.
func (u usage) nearQuota() bool { return u.file > u.quota/8*7 }

// fragmented reports whether rewriting the file is worth blocking the member for.
func (u usage) fragmented() bool {
	free := u.file - u.inUse
	return free > u.quota/32 && (free > u.inUse || u.nearQuota())
}

// Commit implements store.KV. It returns ErrUnavailable and writes nothing when space is short. A
// leader with a nearly full disk refuses all commits. Large commits are also refused on a follower
// with a nearly full disk, and near the quota.
func (e *Engine) Commit(ctx context.Context, conditions []store.Condition, ops []store.Op) (int64, error) {
	if valueBytes(ops) > smallCommit && e.usable() == nil {
		if err := e.disk.check(); err != nil {
			return 0, err
		}
		if u := e.usage(); u.nearlyFull() {
			return 0, holdfast.Errorf(holdfast.ErrUnavailable,
				"state store is nearly full, %d of %d MiB: remove apps with large configs or secrets", u.inUse>>20, u.quota>>20)
		}
	}
	return e.kv.Commit(ctx, conditions, ops)
}

func valueBytes(ops []store.Op) (n int64) {
	for _, op := range ops {
		n += int64(len(op.Value))
	}
	return n
}

// maintain keeps the cluster writable until the member stops.
func (e *Engine) maintain(log *slog.Logger) {
	for wait := maintainEvery; pause.For(e.closing, wait) == nil && e.usable() == nil; {
		wait = pause.Aligned(maintainEvery)
		if full := e.disk.check(); full != nil && e.stepDown() {
			log.Warn("transferred leadership to another member", "reason", full)
			wait = maintainBackoff
		}
		// A fatal etcd error never returns to its caller, and Close must not block on it.
		done := make(chan error, 1)
		go func() { done <- e.reclaim(e.closing) }()
		select {
		case err := <-done:
			if err != nil && e.closing.Err() == nil {
				log.Warn("reclaim space in the state store", "err", err)
				wait = maintainBackoff
			}
		case <-e.fault.happened:
		}
	}
}

// stepDown transfers leadership, if this member has it, to the next voter by ID that accepts it,
// and reports whether one did. This order eventually reaches a member with free space, if any.
func (e *Engine) stepDown() bool {
	members := e.Members()
	self := slices.IndexFunc(members, func(m Member) bool { return m.ID == e.Self() && m.Leads })
	if self < 0 {
		return false
	}
	return slices.ContainsFunc(slices.Concat(members[self+1:], members[:self]), func(m Member) bool {
		ctx, cancel := context.WithTimeout(e.closing, transferTimeout)
		defer cancel()
		return !m.Learner && e.HandOver(ctx, m.ID) == nil
	})
}

// reclaim compacts and defragments the database as needed. Once there is room it clears the NOSPACE
// alarms, which etcd never does. It also clears other members' alarms: those members may be gone,
// and otherwise raise them again if needed.
func (e *Engine) reclaim(ctx context.Context) error {
	if !e.HasLeader() {
		return nil
	}
	if u := e.usage(); u.nearlyFull() {
		_, err := e.client.Compact(ctx, e.server.KV().Rev(), clientv3.WithCompactPhysical())
		if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
			return fmt.Errorf("compact: %w", err)
		}
	}
	if err := e.defragment(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	for _, alarm := range e.server.Alarms() {
		if alarm.Alarm != pb.AlarmType_NOSPACE || e.usage().nearQuota() {
			continue
		}
		if _, err := e.server.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: alarm.MemberID, Alarm: alarm.Alarm}); err != nil {
			return fmt.Errorf("clear the NOSPACE alarm: %w", err)
		}
	}
	return nil
}

func (e *Engine) defragment() error {
	if e.usage().nearlyFull() {
		e.server.KV().Commit() // freed pages count as in use until the next transaction
	}
	u := e.usage()
	if !u.fragmented() {
		return nil
	}
	if err := e.disk.need(u.inUse + reserveBytes); err != nil {
		return err
	}
	defer e.disk.replaced()
	return e.server.Defragment()
}
