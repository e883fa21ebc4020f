package gateway

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// sessions keeps what the gateway knows of services' sessions from one table to the next. follow is used by one
// goroutine, the rest by any.
type sessions struct {
	// storeAt is where the session store answers on this node: HOST:PORT.
	storeAt  string
	state    func() *store.Snapshot
	standing func(replica string) *upstream.Replica
	taken    func()                        // a session was taken over from a replica that is working on it
	replicas func(service string) []string // that are ready
	now      func() time.Time
	log      *slog.Logger

	kept atomic.Pointer[map[string]*keptSessions] // by app/service
}

// keptSessions is what is kept of one service's.
type keptSessions struct {
	spec     *holdfast.Sessions
	space    holdfast.SessionSpace // the zero one: they need none
	counted  bool
	book     *ownership.Book    // of owned sessions, and shared ones that are counted
	affinity *affinity.Affinity // nil: shared
	end      context.CancelFunc
	live     atomic.Pointer[map[string]float64] // sessions, as holdfast.Load has them; nil: not known
}

func (k *keptSessions) close() {
	if k.end != nil {
		k.end()
	}
	if k.book != nil {
		k.book.Close()
	}
}

// follow takes over what snap says, until ctx ends.
func (s *sessions) follow(ctx context.Context, snap *store.Snapshot) {
	old := s.all()
	next := map[string]*keptSessions{}
	for key, svc := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || rel.Spec.Sessions == nil {
			continue
		}
		k := &keptSessions{spec: rel.Spec.Sessions, counted: counts(&rel.Spec)}
		space, ok := snap.Spaces.Get(key)
		switch {
		case k.spec.Mode == holdfast.SharedSessions && !k.counted, !ok && k.spec.NeedSecret():
			continue
		case ok:
			k.space = *space
		}
		if was := old[key]; was.isLike(k) {
			next[key] = was
			continue
		}
		if err := s.keep(ctx, key, k); err != nil {
			s.log.Error("keep sessions", "service", key, "err", err)
			continue
		}
		next[key] = k
	}
	s.kept.Store(&next)
	for key, k := range old {
		if next[key] != k {
			time.AfterFunc(closeAfter, k.close)
		}
	}
}

// closeAfter is for how long requests may go on with what a service said of its sessions before.
const closeAfter = time.Minute

// isLike reports whether what is kept is kept as other is to be.
func (k *keptSessions) isLike(other *keptSessions) bool {
	return k != nil && k.space == other.space && k.counted == other.counted &&
		(k.spec == other.spec || reflect.DeepEqual(k.spec, other.spec))
}

// counts reports whether a service's sessions are to be counted: those of owned ones tell also which replica is the
// cheapest to lose.
func counts(spec *holdfast.Spec) bool {
	return spec.Scale != nil && (spec.Sessions.Mode == holdfast.OwnedSessions ||
		slices.ContainsFunc(spec.Scale.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.Live }))
}

// countEvery is how often sessions are counted.
const countEvery = time.Second

// countAll counts a service's sessions until ctx ends.
func (s *sessions) countAll(ctx context.Context, k *keptSessions, key string) {
	for tick := time.NewTicker(countEvery); ; {
		live, err := s.countOnce(ctx, k, key)
		if err == nil {
			k.live.Store(&live)
		} else if ctx.Err() == nil {
			s.log.Debug("count sessions", "service", key, "err", err)
		}
		select {
		case <-ctx.Done():
			tick.Stop()
			return
		case <-tick.C:
		}
	}
}

// countOnce counts a service's sessions: shared ones by the store's keys, owned ones by their owners that are ready; ""
// has the rest.
func (s *sessions) countOnce(ctx context.Context, k *keptSessions, key string) (map[string]float64, error) {
	if k.spec.Mode == holdfast.SharedSessions {
		n, err := k.book.Size(ctx)
		return map[string]float64{"": float64(n)}, err
	}
	total, err := k.book.Total(ctx)
	if err != nil {
		return nil, err
	}
	live := map[string]float64{"": float64(total)}
	for _, id := range s.replicas(key) {
		n, err := k.book.Count(ctx, id)
		if err != nil {
			return nil, err
		}
		live[id] = float64(n)
		live[""] -= float64(n)
	}
	live[""] = max(live[""], 0) // counted one after the other
	return live, nil
}

// count adds to loads how many sessions services have.
func (s *sessions) count(loads []holdfast.Load) []holdfast.Load {
	seen := map[string]bool{}
	for i := range loads {
		key := store.ServiceKey(loads[i].App, loads[i].Service)
		seen[key] = true
		if k := s.all()[key]; k != nil && k.live.Load() != nil {
			loads[i].Sessions = *k.live.Load()
		}
	}
	for key, k := range s.all() {
		if live := k.live.Load(); live != nil && !seen[key] {
			app, service, _ := strings.Cut(key, "/")
			loads = append(loads, holdfast.Load{App: app, Service: service, Sessions: *live})
		}
	}
	return loads
}

func (s *sessions) all() map[string]*keptSessions {
	if all := s.kept.Load(); all != nil {
		return *all
	}
	return nil
}

// keep begins with what k says, which it completes.
func (s *sessions) keep(ctx context.Context, key string, k *keptSessions) error {
	ttl := k.spec.TTL.Std()
	var owners *affinity.Owners
	var sealer *affinity.Sealer
	switch k.spec.Mode {
	case holdfast.OwnedSessions, holdfast.SharedSessions:
		var err error
		if k.book, err = ownership.Open(cmp.Or(k.spec.Store, k.space.URL(s.storeAt)), ttl); err != nil {
			return err
		}
		ctx, k.end = context.WithCancel(ctx)
		if k.counted {
			go s.countAll(ctx, k, key)
		}
		if k.spec.Mode == holdfast.SharedSessions {
			return nil
		}
		owners = affinity.NewOwners(k.book, ttl, k.spec.HandOver.Std(), s.standing, s.taken, s.log)
		go owners.Run(ctx)
	case holdfast.SealedSessions:
		sealer = affinity.NewSealer(k.space.Password, key, k.spec.By.Cookie, ttl, s.now)
	}
	k.affinity = affinity.New(k.spec, owners, sealer)
	return nil
}

// rescue has no request left at an owner that is not well.
func (s *sessions) rescue(ctx context.Context) {
	for _, k := range s.all() {
		if k.affinity != nil {
			k.affinity.Rescue(ctx)
		}
	}
}

// saveLook is how often it is looked whether a replica has released its sessions.
const saveLook = 100 * time.Millisecond

// unsaved returns what waits until a replica that is to end has released its sessions, or has had the time that its service gives it
// for that; nil: it has saved them before it answered.
func (s *sessions) unsaved(replica string) func(context.Context) {
	rep := s.standing(replica)
	if rep == nil {
		return nil
	}
	k := s.all()[store.ServiceKey(rep.App, rep.Service)]
	handOver := handOverOf(s.state(), replica)
	if k == nil || k.book == nil || handOver == 0 {
		return nil
	}
	return func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, handOver)
		defer cancel()
		defer context.AfterFunc(rep.Gone(), cancel)()
		for {
			n, err := k.book.Count(ctx, replica)
			if err == nil && n == 0 || pause.For(ctx, saveLook) != nil {
				return
			}
		}
	}
}

// handOverOf is the time that a replica's own release gives it: the service may want another by now, which is why it is to end.
func handOverOf(snap *store.Snapshot, replica string) time.Duration {
	rep, ok := snap.Replicas.Get(replica)
	if !ok {
		return 0
	}
	rel, ok := snap.ReleaseOfReplica(rep)
	if !ok || rel.Spec.Sessions == nil {
		return 0
	}
	return rel.Spec.Sessions.HandOver.Std()
}

// of returns the affinity of a service, or nil.
func (s *sessions) of(app, service string) *affinity.Affinity {
	if k := s.all()[store.ServiceKey(app, service)]; k != nil {
		return k.affinity
	}
	return nil
}

// holder returns who asks with a token: a replica that may own sessions.
func (s *sessions) holder(token string) (ownership.Holder, bool) {
	id, _, err := ownership.SplitToken(token)
	if err != nil {
		return ownership.Holder{}, false
	}
	rep := s.standing(id)
	if rep == nil {
		return ownership.Holder{}, false
	}
	k := s.all()[store.ServiceKey(rep.App, rep.Service)]
	if k == nil || k.affinity == nil || k.book == nil || !ownership.CheckToken(k.space.Password, token) {
		return ownership.Holder{}, false
	}
	return ownership.Holder{Replica: id, Book: k.book, Ending: rep.Leaving().Done()}, true
}

const (
	// bindAgain is how often it is tried to listen for replicas: the address is there once the node has replicas' network.
	bindAgain = 500 * time.Millisecond
	// bindNext is how often while another listens there: a former gateway that is another user's, which shares with its own alone.
	bindNext = 10 * time.Millisecond
)

// serve answers replicas about the sessions that they own, at addr, until ctx ends. The next gateway may listen there
// already.
func (s *sessions) serve(ctx context.Context, addr string) {
	listen := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(err, failed)
	}}
	server := &http.Server{Handler: ownership.Endpoint(s.holder), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	told := ""
	for ctx.Err() == nil && addr != "" {
		again := bindAgain
		if s.owned() {
			l, err := listen.Listen(ctx, "tcp", addr)
			if err == nil {
				err = server.Serve(l)
			}
			if ctx.Err() == nil && told != err.Error() {
				told = err.Error()
				s.log.Warn("answer replicas about their sessions", "addr", addr, "err", err)
			}
			if errors.Is(err, unix.EADDRINUSE) {
				again = bindNext
			}
		}
		pause.For(ctx, again) //nolint:errcheck // the loop asks ctx
	}
}

// owned reports whether a service has owned sessions.
func (s *sessions) owned() bool {
	for _, k := range s.all() {
		if k.spec.Mode == holdfast.OwnedSessions {
			return true
		}
	}
	return false
}
