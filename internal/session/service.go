package session

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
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

	waiting map[string][]waiter // for streams, by database and key; guarded by the space's lock
}

// waiter is a connection that waits for a reply or a key.
type waiter struct {
	conn *conn
	gen  uint32
}

func newService(srv *Server, s Service) *service {
	v := &service{Service: s, srv: srv, waiting: map[string][]waiter{}}
	v.hub.init()
	v.space = keyspace.New(seedOf(s.Name), s.Limits, keyspace.Hooks{
		Publish: v.hub.publish,
		Ready:   v.ready,
		Full:    v.full,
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

// clock returns the current time in Unix ms by the leader's clock, which decides key expiry.
func (l *loop) clock(v *service) int64 {
	if v.log == nil {
		return l.now
	}
	return l.now + v.log.Ahead()
}

func waitKey(db int, key []byte) string { return strconv.Itoa(db) + ":" + string(key) }

// ready wakes the clients that are blocked on a key. The caller holds the keyspace's lock.
func (v *service) ready(db int, key []byte) {
	if len(v.waiting) == 0 {
		return
	}
	name := waitKey(db, key)
	for _, w := range v.waiting[name] {
		w.conn.loop.post(func() { w.conn.loop.retry(w.conn, w.gen) })
	}
	delete(v.waiting, name)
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
