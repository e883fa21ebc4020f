package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// leader records the winner of an election. It is keyed by the election's name and exists as long
// as its lease.
type leader struct {
	Election string `json:"election"`
	Holder   string `json:"holder"`
}

// Leadership is an election won by this process. It lasts until Lost is closed. Transactions
// guarded by Fence fail as soon as another process may be the leader.
type Leadership struct {
	key      string
	election string
	revision int64
	lease    Lease
}

// Campaign waits until election has no leader and makes holder the leader. Leadership ends ttl
// after ctx is done or the process dies, or immediately on Resign. If holder is already the leader,
// Campaign assumes a restart and takes over immediately, so two processes must never use the same
// holder name at once.
func (s *Store) Campaign(ctx context.Context, election, holder string, ttl time.Duration) (*Leadership, error) {
	for snap := s.Snapshot(); ; {
		if by, taken := snap.leaders.Get(election); !taken || by.Holder == holder {
			l, err := s.take(ctx, snap, election, holder, ttl)
			if !errors.Is(err, holdfast.ErrConflict) {
				return l, err
			}
		}
		var err error
		if snap, err = s.Wait(ctx, snap.Revision); err != nil {
			return nil, err
		}
	}
}

// Claim makes holder the leader of election immediately, replacing any current leader. Use it when
// leadership follows something else, such as the engine's own leader. The next Claim ends the
// leadership, and fenced transactions fail from then on.
func (s *Store) Claim(ctx context.Context, election, holder string) (*Leadership, error) {
	for snap := s.Snapshot(); ; {
		l, err := s.putLeader(ctx, snap, election, holder, 0)
		if err == nil {
			l.lease = s.held(l)
			return l, nil
		}
		if !errors.Is(err, holdfast.ErrConflict) {
			return nil, fmt.Errorf("claim %s: %w", election, err)
		}
		if snap, err = s.Wait(ctx, snap.Revision); err != nil {
			return nil, err
		}
	}
}

// putLeader replaces the leader record that snap has, and waits until the store's snapshot shows the new one. lease may be 0.
func (s *Store) putLeader(ctx context.Context, snap *Snapshot, election, holder string, lease int64) (*Leadership, error) {
	l := &Leadership{key: root + leaderKind + "/" + election, election: election}
	value, err := json.Marshal(leader{Election: election, Holder: holder})
	if err != nil {
		return nil, fmt.Errorf("encode leader: %w", err)
	}
	l.revision, err = s.kv.Commit(ctx, []Condition{{Key: l.key, Revision: revisionOf(snap, leaderKind, election)}}, []Op{{Key: l.key, Value: value, Lease: lease}})
	if err == nil {
		_, err = s.Wait(ctx, l.revision-1)
	}
	return l, err
}

// held returns the Lease for a claimed leadership. It is lost when the leader record changes.
func (s *Store) held(l *Leadership) *claim {
	ctx, cancel := context.WithCancel(context.Background())
	c := &claim{end: cancel, lost: make(chan struct{})}
	go func() {
		defer close(c.lost)
		defer cancel()
		for snap := s.Snapshot(); revisionOf(snap, leaderKind, l.election) == l.revision; {
			var err error
			if snap, err = s.Wait(ctx, snap.Revision); err != nil {
				return
			}
		}
	}()
	return c
}

// claim is a Lease without a TTL.
type claim struct {
	end  context.CancelFunc
	lost chan struct{}
}

func (c *claim) ID() int64                    { return 0 }
func (c *claim) Lost() <-chan struct{}        { return c.lost }
func (c *claim) Revoke(context.Context) error { c.end(); return nil }

// Leader returns the current leader of election.
func (s *Snapshot) Leader(election string) (holder string, ok bool) {
	l, ok := s.leaders.Get(election)
	if !ok {
		return "", false
	}
	return l.Holder, true
}

func (s *Store) take(ctx context.Context, snap *Snapshot, election, holder string, ttl time.Duration) (*Leadership, error) {
	lease, err := s.kv.Grant(ctx, ttl)
	if err != nil {
		return nil, fmt.Errorf("campaign for %s: %w", election, err)
	}
	l, err := s.putLeader(ctx, snap, election, holder, lease.ID())
	if err != nil {
		abandon(ctx, lease)
		return nil, fmt.Errorf("campaign for %s: %w", election, err)
	}
	l.lease = lease
	return l, nil
}

// abandon revokes the lease, even if ctx is done.
func abandon(ctx context.Context, lease Lease) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = lease.Revoke(ctx) // otherwise it expires
}

// Lost is closed when another process may be the leader.
func (l *Leadership) Lost() <-chan struct{} { return l.lease.Lost() }

// Resign gives up leadership immediately.
func (l *Leadership) Resign(ctx context.Context) error {
	if err := l.lease.Revoke(ctx); err != nil {
		return fmt.Errorf("resign from %s: %w", l.election, err)
	}
	return nil
}

// Fence makes the transaction fail with ErrConflict unless l is still the leader.
func (l *Leadership) Fence(tx *Tx) {
	if revisionOf(tx.snap, leaderKind, l.election) != l.revision {
		tx.fail(holdfast.Errorf(holdfast.ErrConflict, "no longer the leader of election %s", l.election))
		return
	}
	tx.conditions[l.key] = l.revision
}
