package etcd

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// terms fails writes quickly when their leader is gone. etcd forwards a write to the last known
// leader. If that leader has died, the write is lost and etcd waits seconds for a response.
type terms struct {
	mu      sync.Mutex
	current *term
}

// term is the tenure of one leader.
type term struct {
	changed <-chan struct{} // closed by etcd when the leader changes; over follows
	over    chan struct{}   // closed when the next leader is known
	// settled is canceled once all surviving writes of the term have completed.
	settled context.Context
	settle  context.CancelCauseFunc
}

// errLeaderLost is returned for a write that did not complete in its leader's term.
var errLeaderLost = holdfast.Errorf(holdfast.ErrUnavailable, "the leader of the cluster was lost; the change may or may not have been written")

// leaderWait limits how long a write waits for a leader. It allows for several elections.
const leaderWait = 7 * time.Second

func newTerm(changed <-chan struct{}) *term {
	t := &term{changed: changed, over: make(chan struct{})}
	t.settled, t.settle = context.WithCancelCause(context.Background())
	return t
}

// ending reports whether the leader has changed. A write that joined t now would be cancelled although its leader is alive.
func (t *term) ending() bool {
	select {
	case <-t.changed:
		return true
	default:
		return false
	}
}

func (t *terms) now() *term {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current
}

// next begins another term and returns the former one.
func (t *terms) next(changed <-chan struct{}) *term {
	t.mu.Lock()
	defer t.mu.Unlock()
	former := t.current
	t.current = newTerm(changed)
	close(former.over)
	return former
}

// followTerms starts a new term on each leader change, until the member stops.
func (e *Engine) followTerms() {
	for {
		select {
		case <-e.terms.now().changed:
		case <-e.closing.Done():
			return
		case <-e.fault.happened:
			return
		}
		former := e.terms.next(e.server.LeaderChangedNotify())
		e.spawn(func() {
			// This read completes after the new leader's first entry, which follows all surviving
			// entries of earlier terms.
			e.client.Get(e.closing, "\x00") //nolint:errcheck // the term is settled either way
			former.settle(errLeaderLost)
		})
	}
}

// beginWrite waits for a leader and returns a context for one write in its term. It returns
// ErrUnavailable on a leader whose disk is nearly full. A follower is exempt: it must store the
// other members' writes anyway, and its node must keep reporting.
func (e *Engine) beginWrite(ctx context.Context) (context.Context, context.CancelFunc, error) {
	t := e.terms.now()
	for timeout := time.After(leaderWait); !e.HasLeader() || t.ending(); t = e.terms.now() {
		select {
		case <-t.over:
		case <-timeout:
			return nil, nil, holdfast.Errorf(holdfast.ErrUnavailable, "quorum is lost: a majority of the cluster's members is unreachable")
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		case <-e.closing.Done():
			return nil, nil, e.usable()
		case <-e.fault.happened:
			return nil, nil, e.usable()
		}
	}
	if err := e.disk.check(); err != nil && e.server.Lead() == e.Self() {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.settled, func() { cancel(errLeaderLost) })
	return ctx, func() { stop(); cancel(nil) }, nil
}
