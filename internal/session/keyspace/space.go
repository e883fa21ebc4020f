// Package keyspace is the session store's state machine: one service's keyspace and the Redis
// commands on it. A command's effect depends only on the state, the command and the leader's time,
// so replicas that apply the same commands in order have the same state. The package uses no clock,
// network or disk.
//
// May import only session/{resp,lua}, the standard library and data structures.
package keyspace

import (
	"strconv"
	"sync"

	"github.com/holdfast/holdfast/internal/session/resp"
)

// Databases is the number of databases that SELECT can choose from.
const Databases = 16

// Limits bounds a keyspace. Zero means unlimited for Keys and Bytes, and the default for Key and
// Value. All replicas must refuse the same commands, so limits are changed by a command too; see
// LimitsCommand.
type Limits struct {
	Keys  int64 // in all databases
	Bytes int64 // of keys and values
	Key   int   // bytes of a key; at most 65535, the default
	Value int   // bytes of a string; 64 MiB
}

// Hooks are callbacks for keyspace activity. They run with the Space locked and must not change it.
// Any may be nil.
type Hooks struct {
	// Publish delivers a message to this node's subscribers and returns their number. sharded is
	// set for SPUBLISH.
	Publish  func(channel, message []byte, sharded bool) int
	Ready    func(db int, key []byte)           // a list, sorted set or stream grew; blocked clients may retry
	Full     func(keys, bytes int64, full bool) // over 90% of a limit is used, or (full) a write was refused
	Loaded   func()                             // a snapshot has replaced all keys
	Panicked func(error)                        // a command has hit a bug, and has failed
	// Popped receives the result of a PopCommand, and may keep it. reply is nil if there was nothing
	// to pop. undo, if not nil, is the command that puts the element back.
	Popped func(id string, reply []byte, undo [][]byte)
}

// Space is the keyspace of one service. Callers must hold its lock unless a method's doc says
// otherwise.
type Space struct {
	sync.Mutex
	hooks     Hooks
	limits    Limits
	limitsSet bool // the limits were set by a command
	seed      uint64
	dbs       [Databases]*db
	slab      slab
	heap      objects
	keys      int64
	reads     int64 // commands so far
	writes    int64
	clock     int64  // leader time of the last change, ms since 1970
	skew      int64  // see Skew
	change    uint32 // version of the last change
	events    events // which keyspace events are published
	warned    bool
	work      int // of the current or last command; see maxWork
	depth     int // commands that are running: scripts and transactions contain others

	snap    *Snapshot
	origins origins
	scripts scripts
	present map[string]*presence // by node
	call    Call                 // of Apply
}

const (
	shards    = 1024
	shardBits = 10
)

// db is one database. Records are sharded by the top bits of their hash. Each shard grows and is
// snapshotted independently, and tracks its next expiry.
type db struct {
	number int
	keys   int
	shards [shards]table
}

// New returns an empty keyspace. The hash seed must be the same on all replicas.
func New(seed uint64, limits Limits, hooks Hooks) *Space {
	return &Space{seed: seed, hooks: hooks, limits: limits.WithDefaults(), present: map[string]*presence{}}
}

// WithDefaults returns l with its sizes filled in.
func (l Limits) WithDefaults() Limits {
	if l.Key <= 0 || l.Key > 1<<16-1 {
		l.Key = 1<<16 - 1
	}
	if l.Value <= 0 {
		l.Value = 64 << 20
	}
	return l
}

// Limits returns the current limits, and whether a command has set them. Until then they are those
// passed to New.
func (s *Space) Limits() (l Limits, stated bool) { return s.limits, s.limitsSet }

// LimitsCommand returns the command that changes the limits. Existing data is kept.
func LimitsCommand(l Limits) [][]byte {
	args := [][]byte{[]byte("HOLDFAST.LIMITS")}
	for _, n := range []int64{l.Keys, l.Bytes, int64(l.Key), int64(l.Value)} {
		args = append(args, strconv.AppendInt(nil, n, 10))
	}
	return args
}

func (c *Call) setLimits() {
	var n [4]int64
	for i := range n {
		var ok bool
		if n[i], ok = c.number(i + 1); !ok {
			return
		}
	}
	c.s.limits, c.s.limitsSet = Limits{n[0], n[1], int(n[2]), int(n[3])}.WithDefaults(), true
	c.ok()
}

// Usage holds a Space's size and command counts.
type Usage struct {
	Keys  int64
	Bytes int64 // of keys and values as they are stored
	Held  int64 // bytes of memory reserved for them

	Reads  int64 // read commands so far
	Writes int64 // write commands so far
}

// Usage returns what s holds.
func (s *Space) Usage() Usage {
	return Usage{
		Keys: s.keys, Bytes: s.slab.used + s.heap.bytes, Held: s.slab.held + s.heap.bytes, Reads: s.reads, Writes: s.writes,
	}
}

// Clock is the leader time of the last change.
func (s *Space) Clock() int64 { return s.clock }

// db returns a database. A missing one is created if write is set, and is nil otherwise.
func (s *Space) db(number int, write bool) *db {
	if s.dbs[number] == nil && write {
		d := &db{number: number}
		for i := range d.shards {
			d.shards[i].next = never
		}
		s.dbs[number] = d
	}
	return s.dbs[number]
}

// place is where a record is, or would be.
type place struct {
	t     *table
	shard int
	hash  uint32
	i     uint32
	rec   record // nil if the key does not exist
}

func (s *Space) find(d *db, key []byte) place {
	h := hash64(key, s.seed)
	p := place{shard: int(h >> (64 - shardBits)), hash: uint32(h >> (32 - shardBits))}
	if d == nil {
		return p
	}
	p.t = &d.shards[p.shard]
	if p.t.n == 0 {
		return p
	}
	for i := p.t.home(p.hash); int(i) < len(p.t.slots); i++ {
		sl := p.t.slots[i]
		if sl.ref == 0 {
			break
		}
		if sl.hash != p.hash {
			continue
		}
		if r := record(s.slab.at(sl.ref)); string(r.key()) == string(key) {
			p.i, p.rec = i, r
			return p
		}
	}
	return p
}

// edit is find for a modification. It lets a running snapshot copy the record first, and deletes
// the record if it has expired.
func (s *Space) edit(d *db, key []byte, now int64) place {
	p := s.find(d, key)
	if s.snap != nil && p.rec != nil {
		s.snap.before(d, p.t.slots[p.i].ref)
	}
	if p.rec != nil && expired(p.rec, now) {
		s.expire(d, p)
		p.rec = nil
	}
	return p
}

func expired(r record, now int64) bool {
	at := r.expiry()
	return at != 0 && at <= now
}

// write sizes key's record for a string of n bytes, or points it at object n, and returns it. The
// expiry is kept. The caller copies in the string. write returns nil if the address space is
// exhausted.
func (s *Space) write(d *db, p *place, key []byte, k kind, n int) record {
	size := recordHead + len(key)
	if k == stringKind {
		size += n
	}
	s.work += size / bytesPerWork
	var expiry int64
	fresh := p.rec == nil
	if !fresh {
		s.drop(p.rec, k != p.rec.kind())
		if c, _ := classOf(size); c == p.rec.class() && c != single {
			s.fill(p.rec, k, n)
			return p.rec
		}
		expiry = p.rec.expiry()
	}
	at, class, ok := s.slab.alloc(size)
	if !ok {
		return nil
	}
	if s.snap != nil {
		s.snap.kept.set(at)
	}
	r := record(s.slab.at(at))
	r.setExpiry(expiry)
	r[16], r[17], r[19] = byte(len(key)), byte(len(key)>>8), class
	copy(r[recordHead:], key)
	if fresh {
		p.t.insert(p.hash, at)
		d.keys++
		s.keys++
	} else {
		s.slab.release(p.t.slots[p.i].ref, p.rec.class())
		p.t.slots[p.i].ref = at
	}
	s.fill(r, k, n)
	p.rec = r
	return r
}

func (s *Space) fill(r record, k kind, n int) {
	s.change++
	put32(r[8:], s.change)
	put32(r[12:], uint32(n))
	r[18] = byte(k)
}

// touch notes that the value of r has changed.
func (s *Space) touch(r record) {
	s.change++
	put32(r[8:], s.change)
}

// drop frees the object that r holds, if r's kind is changing.
func (s *Space) drop(r record, changesKind bool) {
	if changesKind && r.kind() > stringKind {
		s.heap.remove(r.size())
	}
}

func (s *Space) setExpiry(p place, ms int64) {
	p.rec.setExpiry(ms)
	if ms != 0 && ms < p.t.next {
		p.t.next = ms
	}
}

// remove deletes the existing record at p.
func (s *Space) remove(d *db, p place) {
	s.drop(p.rec, true)
	at, class := p.t.slots[p.i].ref, p.rec.class()
	p.t.remove(p.i)
	s.slab.release(at, class)
	s.change++
	d.keys--
	s.keys--
}

func (s *Space) expire(d *db, p place) {
	s.notify(d.number, onExpired, "expired", p.rec.key())
	s.remove(d, p)
}

// flush empties a database. It takes constant time if no other database has keys.
func (s *Space) flush(number int) {
	d := s.dbs[number]
	if d == nil {
		return
	}
	if s.snap != nil {
		s.snap.abort()
	}
	s.dbs[number] = nil
	s.change++
	s.keys -= int64(d.keys)
	if s.keys == 0 {
		s.slab, s.heap = slab{}, objects{}
		return
	}
	for i := range d.shards {
		for _, sl := range d.shards[i].slots {
			if sl.ref == 0 {
				continue
			}
			r := record(s.slab.at(sl.ref))
			s.drop(r, true)
			s.slab.release(sl.ref, r.class())
		}
	}
}

// Execute runs one command and appends its reply to c.Out. Time never goes backwards, so a key that
// a write found expired stays expired.
func (s *Space) Execute(cmd *Command, c *Call) {
	c.s, c.cmd = s, cmd
	c.Now = max(s.clock, c.Now)
	if !cmd.Write {
		s.reads++
	} else {
		if cmd.level1 && c.Legacy {
			c.fail(errLegacy)
			return
		}
		s.writes++
		s.clock = c.Now
		if c.refused = cmd.grows && !c.ignoreLimits && !s.room(c); c.refused {
			c.Out = resp.AppendError(c.Out, "OOM command not allowed when used memory > 'maxmemory'.")
			return
		}
	}
	s.run(c)
}

// room reports whether the limits allow a command to grow the keyspace. It calls Hooks.Full when a
// limit is near.
func (s *Space) room(c *Call) bool {
	l := &s.limits
	if l.Keys == 0 && l.Bytes == 0 {
		return true
	}
	bytes := s.slab.used + s.heap.bytes
	full := l.Keys != 0 && s.keys >= l.Keys && c.adds() || l.Bytes != 0 && bytes >= l.Bytes
	near := full || l.Keys != 0 && s.keys > l.Keys/10*9 || l.Bytes != 0 && bytes > l.Bytes/10*9
	if near != s.warned || full {
		if near && s.hooks.Full != nil {
			s.hooks.Full(s.keys, bytes, full)
		}
		s.warned = near
	}
	return !full
}

// adds reports whether the command names a key that does not exist.
func (c *Call) adds() bool {
	adds, d := false, c.s.db(c.DB, false)
	c.cmd.Keys(c.Args, func(key []byte) {
		p := c.s.find(d, key)
		adds = adds || p.rec == nil || expired(p.rec, c.Now)
	})
	return adds
}

// Size returns the number of keys in a database, and how many have an expiry. It scans all keys.
func (s *Space) Size(number int) (keys, expiring int) {
	d := s.dbs[number]
	if d == nil {
		return 0, 0
	}
	for i := range d.shards {
		for _, sl := range d.shards[i].slots {
			if sl.ref != 0 && record(s.slab.at(sl.ref)).expiry() != 0 {
				expiring++
			}
		}
	}
	return d.keys, expiring
}
