package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Access is what the clients of Serve may do. A nil function permits everything.
type Access struct {
	Read func(key string) bool // other keys are hidden
	// Redact returns the visible part of value, which it must not modify. The entry keeps its
	// revision, so conditions on it still hold.
	Redact func(key string, value []byte) []byte
	Write  func(op store.Op) bool // a commit with any other write fails with ErrInvalid
	// NoLeases refuses leases, and therefore Store.Campaign.
	NoLeases bool
}

// show filters and redacts entries for clients.
func (a Access) show(entries []store.Entry) []entry {
	out := make([]entry, 0, len(entries))
	for _, e := range entries {
		if a.Read != nil && !a.Read(e.Key) {
			continue
		}
		shown := entry{e.Key, e.Value, e.Value == nil, e.Revision}
		if a.Redact != nil && !shown.Deleted {
			shown.Value = a.Redact(e.Key, e.Value)
		}
		out = append(out, shown)
	}
	return out
}

// ServeConn serves one connection until it closes or ctx is done, and then closes it.
func ServeConn(ctx context.Context, conn net.Conn, kv store.KV, access Access) {
	defer conn.Close()
	hangUp := context.AfterFunc(ctx, func() { conn.Close() })
	defer hangUp()
	s := session{wire: newWire(conn), kv: kv, access: access}
	s.run(ctx)
}

// Serve accepts connections on l until ctx is done, and then closes l. The caller must restrict who
// can connect.
func Serve(ctx context.Context, l net.Listener, kv store.KV, access Access) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("accept store connection: %w", err)
		}
		conns.Go(func() { ServeConn(ctx, conn, kv, access) })
	}
}

// session is the server's side of one connection.
type session struct {
	*wire
	kv     store.KV
	access Access
}

// run serves requests until the connection closes. Connection errors are left for the client to
// report.
func (s *session) run(ctx context.Context) {
	for {
		var req request
		if s.read(&req) != nil {
			return
		}
		var err error
		switch req.Method {
		case methodRange:
			err = s.out.Encode(s.serveRange(ctx, req))
		case methodCommit:
			err = s.out.Encode(s.commit(ctx, req))
		case methodWatch:
			s.watch(ctx, req)
			return
		case methodGrant:
			s.grant(ctx, req)
			return
		default:
			err = s.out.Encode(response{Failure: holdfast.NewWireError(holdfast.Errorf(holdfast.ErrInvalid, "no method %q", req.Method))})
		}
		if err != nil {
			return
		}
	}
}

func (s *session) serveRange(ctx context.Context, req request) response {
	entries, revision, err := s.kv.Range(ctx, req.Prefix)
	return response{Revision: revision, Entries: s.access.show(entries), Failure: holdfast.NewWireError(err)}
}

func (s *session) commit(ctx context.Context, req request) response {
	ops := make([]store.Op, len(req.Ops))
	for i, op := range req.Ops {
		value := op.Value
		if value == nil && !op.Delete {
			value = []byte{}
		}
		ops[i] = store.Op{Key: op.Key, Value: value, Lease: op.Lease}
		if s.access.Write != nil && !s.access.Write(ops[i]) {
			return response{Failure: holdfast.NewWireError(holdfast.Errorf(holdfast.ErrInvalid, "key %s must not be written by this client, or not with this value", op.Key))}
		}
	}
	revision, err := s.kv.Commit(ctx, req.Conditions, ops)
	return response{Revision: revision, Failure: holdfast.NewWireError(err)}
}

// watch streams batches until either side ends.
func (s *session) watch(ctx context.Context, req request) {
	ctx, cancel := s.untilHangUp(ctx)
	defer cancel()
	batches, err := s.kv.Watch(ctx, req.Prefix, req.From)
	if s.out.Encode(response{Failure: holdfast.NewWireError(err)}) != nil || err != nil {
		return
	}
	for b := range batches {
		if s.out.Encode(response{Revision: b.Revision, Entries: s.access.show(b.Changes)}) != nil {
			return
		}
	}
}

// grant holds a lease until the client hangs up or revokes it.
func (s *session) grant(ctx context.Context, req request) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.access.NoLeases {
		s.out.Encode(response{Failure: holdfast.NewWireError(holdfast.Errorf(holdfast.ErrInvalid, "this client may not hold leases"))}) //nolint:errcheck // the connection ends next
		return
	}
	lease, err := s.kv.Grant(ctx, req.TTL)
	if err != nil {
		s.out.Encode(response{Failure: holdfast.NewWireError(err)}) //nolint:errcheck // the connection ends next
		return
	}
	if s.out.Encode(response{Lease: lease.ID()}) != nil {
		return
	}
	watching, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		select {
		case <-lease.Lost():
			if watching.Err() == nil { // otherwise it was revoked, and the response is still to be sent
				s.conn.Close()
			}
		case <-watching.Done():
		}
	}()
	var next request
	if s.read(&next) != nil || next.Method != methodRevoke {
		return
	}
	stop()
	s.out.Encode(response{Failure: holdfast.NewWireError(lease.Revoke(ctx))}) //nolint:errcheck // the connection ends next
}

// untilHangUp returns a context that is also canceled when the client disconnects. A watching
// client sends no more data.
func (s *session) untilHangUp(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		s.conn.Read(make([]byte, 1)) //nolint:errcheck // any result means a disconnect
		cancel(errors.New("the client disconnected"))
	}()
	return ctx, func() { cancel(nil) }
}
