// Package session is the session store as its clients see it: a server that speaks the Redis protocol, with a key space,
// credentials and limits for each service. Package keyspace decides what a command does, package group replicates it; this
// one owns the connections: event loops, one per core, in whose steady state a command allocates nothing.
//
//	readable ─► parse ─► command ─┬─► local: the connection's own (HELLO, SUBSCRIBE, MULTI …)
//	                              ├─► direct: no log, or a read that is fresh here ─► reply
//	                              ├─► read: wait for the log's word that what is here is fresh ─► reply
//	                              └─► batch: with all other changes of this round, to the log ─► applied ─► reply
//
// May import epoll, the root package, session/..., the standard library and golang.org/x/sys.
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
)

// Config of a Server.
type Config struct {
	Loops int              // one per CPU
	Now   func() time.Time // time.Now
	Log   *slog.Logger
}

// Service is whose sessions are kept.
type Service struct {
	Name      string
	Passwords []string        // each lets a client in; at least one
	Limits    keyspace.Limits // until its log says others: see Server.Settle
	StaleOK   bool            // reads need not see what other nodes have acknowledged just now
}

// Server serves sessions. Safe for concurrent use.
type Server struct {
	cfg     Config
	loops   []*loop
	end     context.CancelFunc
	running sync.WaitGroup
	clients atomic.Uint64 // ever
	began   time.Time
	runID   string

	mu        sync.RWMutex
	services  map[string]*service
	passwords map[[sha256.Size]byte]*service
	expected  map[[sha256.Size]byte]bool
}

// New returns a running Server with no services and no listeners. Close ends it.
func New(cfg Config) (*Server, error) {
	if cfg.Loops == 0 {
		cfg.Loops = runtime.NumCPU()
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if want := cfg.Loops + 2; runtime.GOMAXPROCS(0) < want {
		runtime.GOMAXPROCS(want) // so that the scheduler leaves a loop that waits its processor
	}
	ctx, end := context.WithCancel(context.Background())
	s := &Server{
		cfg: cfg, end: end, began: cfg.Now(), runID: fmt.Sprintf("%016x%016x%08x", rand.Uint64(), rand.Uint64(), rand.Uint32()),
		services: map[string]*service{}, passwords: map[[sha256.Size]byte]*service{},
	}
	for range cfg.Loops {
		l, err := newLoop(s)
		if err != nil {
			end()
			return nil, fmt.Errorf("make event loop: %w", err)
		}
		s.loops = append(s.loops, l)
	}
	for _, l := range s.loops {
		s.running.Go(func() { l.run(ctx) })
	}
	s.running.Go(func() { s.sweep(ctx) })
	return s, nil
}

// Close closes all connections and ends the loops. The services' logs are their owner's to close.
func (s *Server) Close() {
	s.end()
	for _, l := range s.loops {
		l.post(func() {})
	}
	s.running.Wait()
}

// Log carries batches of commands to all replicas of a service and applies them to this node's Space in the order that all
// agree on.
type Log interface {
	// Submit hands in a batch, which begins with keyspace.AppendBatch: origin and sequence are the log's to fill in. done
	// is called once, when the batch has been applied here, with the replies to its commands, or with an error, whose text is what
	// clients are told: TRYAGAIN and why, if it was not applied and will not be.
	Submit(batch []byte, done func(replies [][]byte, err error))
	// Read calls done when this node's Space holds all that was acknowledged anywhere before the call, or with an error as Submit's.
	Read(done func(error))
	// Fresh reports whether it holds that always, so that no Read is needed.
	Fresh() bool
	// Leads reports whether this node decides the order.
	Leads() bool
	// Others returns how many other nodes have, at the least, what was acknowledged.
	Others() int
	// Ahead returns how many ms the clock that decides when keys expire is ahead of this node's.
	Ahead() int64
}

// Open makes a service's Space and lets its clients in. connect, unless nil, is given the Space and returns the Log that
// changes it from then on; without one this process' memory is all there is.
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
		return fmt.Errorf("open sessions of %s: they are open", svc.Name)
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

// Drop closes a service's connections and forgets its sessions. It may be called for one that is not open.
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

// Settle has the log of a service say its limits, unless it has: all replicas then refuse the same commands, also when they apply them
// again. What is there already stays. What it says may be lost like any command, so it is to be called again and again.
func (s *Server) Settle(name string, l keyspace.Limits) {
	s.mu.RLock()
	v := s.services[name]
	s.mu.RUnlock()
	if v == nil || v.log == nil {
		return
	}
	v.space.Lock()
	now, stated := v.space.Limits()
	v.space.Unlock()
	if stated && (now == l.WithDefaults() || !v.log.Leads()) || !v.settling.CompareAndSwap(false, true) {
		return
	}
	batch := keyspace.AppendCommand(keyspace.AppendBatch(nil, 0, 0), 0, 2, keyspace.SayLimits(l))
	v.log.Submit(batch, func([][]byte, error) { v.settling.Store(false) })
}

// Usage returns what a service's Space holds.
func (s *Server) Usage(name string) (keyspace.Usage, bool) {
	s.mu.RLock()
	v := s.services[name]
	s.mu.RUnlock()
	if v == nil {
		return keyspace.Usage{}, false
	}
	v.space.Lock()
	defer v.space.Unlock()
	return v.space.Usage(), true
}

// Expect names the passwords of all services that are open or are to be, in the place of those that were named before. Until a
// service is open its clients wait; those that have waited for long are told to try again.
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
	errAuth    = errors.New("WRONGPASS invalid username-password pair or user is disabled.")
	errLoading = errors.New("LOADING the sessions of the service are not open here yet: try again")
)

// login finds the service that a password is of. The user is the service's name, or "default".
func (s *Server) login(user, password []byte) (*service, error) {
	hash := sha256.Sum256(password)
	s.mu.RLock()
	v, expected := s.passwords[hash], s.expected[hash]
	s.mu.RUnlock()
	if v == nil && expected {
		s.cfg.Log.Debug("a client came before its service is open")
		return nil, errLoading
	}
	if v == nil || string(user) != "default" && string(user) != v.Name {
		return nil, errAuth
	}
	return v, nil
}

// Listen serves clients on addr until ctx ends, and returns what it is bound to. It fails when anything else listens there.
func (s *Server) Listen(ctx context.Context, addr string) (net.Addr, error) {
	fds, at, err := epoll.ListenShared("tcp", addr, len(s.loops))
	if err != nil {
		return nil, err
	}
	s.Accept(ctx, fds)
	return at, nil
}

// Accept serves clients that come in at listening sockets, which are the server's then, until ctx ends.
func (s *Server) Accept(ctx context.Context, fds []int32) {
	for i, fd := range fds {
		l := s.loops[i%len(s.loops)]
		l.post(func() { l.listen(fd) })
		context.AfterFunc(ctx, func() { l.post(func() { l.unlisten(fd) }) })
	}
}

// Sweeping: how often expired keys are looked for, and what part of the time that may take.
const (
	sweepEvery = 100 * time.Millisecond
	sweepShare = 4
)

func (s *Server) sweep(ctx context.Context) {
	ticker := time.NewTicker(sweepEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		s.mu.RLock()
		all := make([]*service, 0, len(s.services))
		for _, v := range s.services {
			all = append(all, v)
		}
		s.mu.RUnlock()
		for _, v := range all {
			v.sweep(s.cfg.Now().UnixMilli(), time.Now().Add(sweepEvery/sweepShare/time.Duration(len(all))))
		}
	}
}

func closeFD(fd int32) { unix.Close(int(fd)) }
