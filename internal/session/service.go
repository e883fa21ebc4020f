package session

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// service is an open Service.
type service struct {
	Service
	srv   *Server
	space *keyspace.Space
	log   Log // nil: none
	hub   hub
	swept int // where the last sweep ended

	settingLimits atomic.Bool // a SetLimits command is in flight

	buffered atomic.Int64 // bytes in its connections' buffers; see maxBuffered

	legacy    atomic.Bool // see Server.SetLegacy
	announcer announcer

	// Guarded by the space's lock.
	waiting  map[waitKey][]*blocked // oldest first
	attempts map[string]*blocked    // pops in the log, by ID
}

// waiter is a connection that waits for a reply.
type waiter struct {
	conn *conn
	gen  uint32
}

func newService(srv *Server, s Service) *service {
	v := &service{Service: s, srv: srv, waiting: map[waitKey][]*blocked{}, attempts: map[string]*blocked{}}
	v.legacy.Store(s.Legacy)
	v.hub.init()
	v.space = keyspace.New(seedOf(s.Name), s.Limits, keyspace.Hooks{
		Publish:  v.hub.publish,
		Ready:    v.ready,
		Full:     v.full,
		Loaded:   v.loaded,
		Popped:   v.popped,
		Panicked: func(err error) { srv.cfg.Log.Error("a command failed because of a bug", "service", s.Name, "err", err) },
	})
	return v
}

// seedOf returns a service's hash seed. It is the same on all nodes, so a SCAN cursor is valid on
// each.
func seedOf(name string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	return h
}

func (v *service) full(keys, bytes int64, refused bool) {
	if !refused {
		v.srv.cfg.Log.Warn("sessions are nearly full", "service", v.Name, "keys", keys, "bytes", bytes)
	}
}

// time returns the keyspace's time in ms, which decides key expiry.
func (v *service) time(at time.Time) int64 {
	if v.log == nil {
		return at.UnixMilli()
	}
	return v.log.Time(at)
}

// clock returns v's time at the start of this iteration.
func (l *loop) clock(v *service) int64 { return v.time(l.now) }

// submit executes an internal command, through the log if there is one. The caller must not hold
// the keyspace's lock. done may be called from any goroutine, also before submit returns.
func (v *service) submit(db int, proto resp.Version, args [][]byte, done func(error)) {
	if v.log != nil {
		v.log.Submit(keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), db, proto, args), func(_ [][]byte, err error) { done(err) })
		return
	}
	v.space.Lock()
	v.space.Execute(keyspace.Lookup(args[0]), &keyspace.Call{Args: args, DB: db, Proto: proto, Now: time.Now().UnixMilli()})
	v.space.Unlock()
	done(nil)
}

// sweep removes expired keys until the time limit.
func (v *service) sweep(now int64, limit time.Time) {
	if v.log != nil {
		if v.log.Leads() {
			v.sweepByLog(now)
		}
		return
	}
	sweep := keyspace.Lookup([]byte("HOLDFAST.SWEEP"))
	for range keyspace.Databases {
		var args [][]byte
		v.space.Lock()
		at := v.space.Due(now, v.swept, func(db, shard int) bool {
			args = sweepArgs(db, shard)
			return false
		})
		if args != nil {
			v.space.Execute(sweep, &keyspace.Call{Args: args, Now: now})
		}
		v.space.Unlock()
		v.swept = at
		if args == nil && at == 0 || time.Now().After(limit) {
			return
		}
	}
}

// expiresBy reports whether a key may have expired by the given time.
func (v *service) expiresBy(at int64) (found bool) {
	v.space.Lock()
	defer v.space.Unlock()
	v.space.Due(at, 0, func(int, int) bool {
		found = true
		return false
	})
	return found
}

func sweepArgs(db, shard int) [][]byte {
	return [][]byte{[]byte("HOLDFAST.SWEEP"), strconv.AppendInt(nil, int64(db), 10), strconv.AppendInt(nil, int64(shard), 10)}
}

// sweepByLog submits sweep commands to the log for a limited number of shards with expired keys.
func (v *service) sweepByLog(now int64) {
	const most = 64
	n := 0
	batch := keyspace.AppendBatch(nil, 0, 0)
	v.space.Lock()
	v.swept = v.space.Due(now, v.swept, func(db, shard int) bool {
		if n == most {
			return false
		}
		batch = keyspace.AppendCommand(batch, 0, 2, sweepArgs(db, shard))
		n++
		return true
	})
	v.space.Unlock()
	if n > 0 {
		v.log.Submit(batch, func([][]byte, error) {})
	}
}
