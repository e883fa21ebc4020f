// Package session is the session store's server. It speaks the Redis protocol and has a keyspace,
// credentials and limits for each service. Package keyspace executes commands, and package
// raftgroup replicates them. This package owns the connections. It runs one event loop per core,
// and a command allocates nothing in the steady state.
//
//	readable ─► parse ─► command ─┬─► local: handled by the connection (HELLO, SUBSCRIBE, MULTI …)
//	                              ├─► direct: no log, or a read on an up-to-date replica ─► reply
//	                              ├─► read: wait until the log confirms that this replica is current ─► reply
//	                              └─► batch: to the log, with this iteration's other writes ─► applied ─► reply
//
// May import sys/epoll, package holdfast, session/..., the standard library and golang.org/x/sys.
package session

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Config of a Server.
type Config struct {
	Loops int // default: one per two CPUs
	Log   *slog.Logger
	Node  string // identifies the server among a service's replicas, also after a restart; default: random
	// Unsupported, if not nil, is called when a service sends an unsupported command. It must not block.
	Unsupported func(service, command string)
}

// Service describes a service whose sessions the server stores.
type Service struct {
	Name      string
	Passwords []string        // accepted passwords; at least one
	Limits    keyspace.Limits // initial limits, until the log sets others; see Server.SetLimits
	StaleOK   bool            // reads may miss writes just acknowledged on other nodes
	Legacy    bool            // initially; see Server.SetLegacy
}

// Server serves sessions. Safe for concurrent use.
type Server struct {
	cfg     Config
	loops   []*loop
	end     context.CancelFunc
	running sync.WaitGroup
	clients atomic.Uint64 // last client ID assigned
	began   time.Time
	runID   string

	mu        sync.RWMutex
	services  map[string]*service
	passwords map[[sha256.Size]byte]*service
	expected  map[[sha256.Size]byte]bool
	guests    map[[sha256.Size]byte]Guest
}

// New returns a running Server with no services and no listeners. Close ends it.
func New(cfg Config) (*Server, error) {
	if cfg.Loops == 0 {
		cfg.Loops = max(1, runtime.NumCPU()/2) // Raft needs the rest, and fewer loops make larger batches
	}
	if cfg.Node == "" {
		cfg.Node = fmt.Sprint(rand.Uint64())
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if want := cfg.Loops + 2; runtime.GOMAXPROCS(0) < want {
		runtime.GOMAXPROCS(want) // so that a loop blocked in epoll keeps its processor
	}
	ctx, end := context.WithCancel(context.Background())
	s := &Server{
		cfg: cfg, end: end, began: time.Now(), runID: fmt.Sprintf("%016x%016x%08x", rand.Uint64(), rand.Uint64(), rand.Uint32()),
		services: map[string]*service{}, passwords: map[[sha256.Size]byte]*service{},
	}
	for range cfg.Loops {
		l, err := newLoop(s)
		if err != nil {
			end()
			return nil, fmt.Errorf("create event loop: %w", err)
		}
		s.loops = append(s.loops, l)
	}
	for _, l := range s.loops {
		s.running.Go(func() { l.run(ctx) })
	}
	s.running.Go(func() { s.sweep(ctx) })
	return s, nil
}

// Close closes all connections and stops the loops. The caller must close the services' logs.
func (s *Server) Close() {
	s.end()
	for _, l := range s.loops {
		l.post(func() {})
	}
	s.running.Wait()
}

// Log replicates batches of commands to all replicas of a service, and applies them to this node's
// Space in the agreed order.
type Log interface {
	// Submit proposes a batch that was started with keyspace.AppendBatch. The log fills in its
	// origin and sequence. done is called once: with the replies after the batch is applied
	// locally, or with an error whose text is sent to clients. That text starts with TRYAGAIN if
	// the batch was not and will not be applied.
	Submit(batch []byte, done func(replies [][]byte, err error))
	// Read calls done once this node's Space holds all writes acknowledged anywhere before the
	// call. Errors are as for Submit.
	Read(done func(error))
	// Fresh reports whether the Space is always up to date, so that Read is not needed.
	Fresh() bool
	// Leads reports whether this node is the leader.
	Leads() bool
	// Others returns the minimum number of other nodes that have each acknowledged write.
	Others() int
	// Time returns the keyspace's time, which decides key expiry, at a moment that time.Now has
	// returned. See keyspace.Space.Skew.
	Time(at time.Time) int64
}

// Open creates a service's Space and starts accepting its clients. If connect is not nil, it
// receives the Space and returns the Log that modifies it from then on. Otherwise the data exists
// only in this process's memory.
func (s *Server) Open(svc Service, connect func(*keyspace.Space) (Log, error)) error {
	if len(svc.Passwords) == 0 {
		return fmt.Errorf("open sessions of %s: no password", svc.Name)
	}
	v := newService(s, svc)
	if connect != nil {
		log, err := connect(v.space)
		if err != nil {
			return fmt.Errorf("open sessions of %s: %w", svc.Name, err)
		}
		v.log = log
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.services[svc.Name] != nil {
		return fmt.Errorf("open sessions of %s: already open", svc.Name)
	}
	s.services[svc.Name] = v
	for _, p := range svc.Passwords {
		s.passwords[sha256.Sum256([]byte(p))] = v
	}
	for _, l := range s.loops {
		l.post(func() { l.each(func(c *conn) bool { return c.awaits }, l.awaited) })
	}
	return nil
}

// service returns an open service, or nil.
func (s *Server) service(name string) *service {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.services[name]
}

// Drop closes a service's connections and discards its Space. It does nothing if the service is not
// open.
func (s *Server) Drop(name string) {
	s.mu.Lock()
	v := s.services[name]
	delete(s.services, name)
	for hash, of := range s.passwords {
		if of == v {
			delete(s.passwords, hash)
		}
	}
	s.mu.Unlock()
	if v == nil {
		return
	}
	for _, l := range s.loops {
		l.post(func() { l.each(func(c *conn) bool { return c.service == v }, l.close) })
	}
}

// SetLimits writes a service's limits to its log, unless they are already there. All replicas then
// refuse the same commands, including during replay. Existing data is kept. The command may be lost
// like any other, so call SetLimits periodically.
func (s *Server) SetLimits(name string, l keyspace.Limits) {
	v := s.service(name)
	if v == nil || v.log == nil {
		return
	}
	v.space.Lock()
	now, stated := v.space.Limits()
	v.space.Unlock()
	if stated && (now == l.WithDefaults() || !v.log.Leads()) || !v.settingLimits.CompareAndSwap(false, true) {
		return
	}
	v.submit(0, 2, keyspace.LimitsCommand(l), func(error) { v.settingLimits.Store(false) })
}

// Usage returns what a service's Space holds.
func (s *Server) Usage(name string) (keyspace.Usage, bool) {
	v := s.service(name)
	if v == nil {
		return keyspace.Usage{}, false
	}
	v.space.Lock()
	defer v.space.Unlock()
	return v.space.Usage(), true
}

// Expect replaces the set of passwords of all services that are open or about to be. Their clients
// wait until the service opens, and are told to retry after a timeout.
func (s *Server) Expect(passwords iter.Seq[string]) {
	expected := map[[sha256.Size]byte]bool{}
	for p := range passwords {
		expected[sha256.Sum256([]byte(p))] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expected = expected
}

var (
	errAuth    = errors.New("WRONGPASS invalid username-password pair or user is disabled.") //nolint:staticcheck // Redis's exact text
	errLoading = errors.New("LOADING the sessions of the service are not open here yet: try again")
)

// login returns the service that password opens, and the name of the guest if it is a guest's. user
// must be the service's name or "default".
func (s *Server) login(user, password []byte) (*service, string, error) {
	hash := sha256.Sum256(password)
	s.mu.RLock()
	v, expected := s.passwords[hash], s.expected[hash]
	guest, admitted := s.guests[hash]
	if admitted {
		v, expected = s.services[guest.Of], true
	}
	s.mu.RUnlock()
	if v == nil && expected {
		s.cfg.Log.Debug("a client connected before its keyspace was open")
		return nil, "", errLoading
	}
	if v == nil || string(user) != "default" && string(user) != v.Name {
		return nil, "", errAuth
	}
	return v, guest.Name, nil
}

// Listen serves clients on addr until ctx is done, and returns the bound address. It fails if the
// address is in use.
func (s *Server) Listen(ctx context.Context, addr string) (net.Addr, error) {
	fds, at, err := epoll.ListenShared("tcp", addr, len(s.loops))
	if err != nil {
		return nil, err
	}
	s.Accept(ctx, fds)
	return at, nil
}

// Accept takes ownership of listening sockets and serves their clients until ctx is done.
func (s *Server) Accept(ctx context.Context, fds []int32) {
	for i, fd := range fds {
		l := s.loops[i%len(s.loops)]
		l.post(func() { l.listen(fd) })
		context.AfterFunc(ctx, func() { l.post(func() { l.unlisten(fd) }) })
	}
}

// The sweep for expired keys runs every sweepEvery and may use 1/sweepShare of that time. While no
// key is about to expire and presence needs no repair, it runs every idleSweepEvery.
const (
	sweepEvery     = 100 * time.Millisecond
	idleSweepEvery = 500 * time.Millisecond
	sweepShare     = 4
)

func (s *Server) sweep(ctx context.Context) {
	for period := sweepEvery; pause.For(ctx, pause.Aligned(period)) == nil; {
		period = idleSweepEvery
		s.mu.RLock()
		all := make([]*service, 0, len(s.services))
		for _, v := range s.services {
			all = append(all, v)
		}
		s.mu.RUnlock()
		for _, v := range all {
			repairing := v.repairPresence()
			now := v.time(time.Now())
			v.sweep(now, time.Now().Add(sweepEvery/sweepShare/time.Duration(len(all))))
			if repairing || v.expiresBy(now+idleSweepEvery.Milliseconds()) {
				period = sweepEvery
			}
		}
	}
}

func closeFD(fd int32) { unix.Close(int(fd)) }
