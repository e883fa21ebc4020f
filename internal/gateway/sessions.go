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

	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sessions holds the per-service session state across routing tables. Only one goroutine may call
// follow; the other methods are safe for concurrent use.
type sessions struct {
	// storeAt is the HOST:PORT of this node's session store.
	storeAt    string
	state      func() *store.Snapshot
	replica    func(replica string) *upstream.Replica
	onTakeover func()                        // called when a session is taken over from a replica that is still serving it
	replicas   func(service string) []string // returns the ready replicas
	now        func() time.Time
	log        *slog.Logger

	services atomic.Pointer[map[string]*serviceSessions] // by app/service
}

// serviceSessions is the session state of one service.
type serviceSessions struct {
	spec     *holdfast.Sessions
	keyspace holdfast.Keyspace // zero if the sessions need no keyspace
	counted  bool
	registry *ownership.Registry // set for owned sessions, and for shared sessions that are counted
	affinity *affinity.Affinity  // nil for shared sessions
	end      context.CancelFunc
	live     atomic.Pointer[map[string]float64] // session counts in the format of holdfast.Load; nil if unknown
}

func (k *serviceSessions) close() {
	if k.end != nil {
		k.end()
	}
	if k.registry != nil {
		k.registry.Close()
	}
}

// follow applies snap. The goroutines that it starts run until ctx is done.
func (s *sessions) follow(ctx context.Context, snap *store.Snapshot) {
	old := s.all()
	next := map[string]*serviceSessions{}
	for key, svc := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(svc)
		if !ok || rel.Spec.Sessions == nil {
			continue
		}
		k := &serviceSessions{spec: rel.Spec.Sessions, counted: counts(&rel.Spec)}
		space, ok := snap.Keyspaces.Get(store.ServiceKey(svc.App, cmp.Or(k.spec.Keyspace, svc.Name)))
		switch {
		case k.spec.Mode == holdfast.SharedSessions && !k.counted, !ok && k.spec.NeedSecret():
			continue
		case ok:
			k.keyspace = *space
		}
		if was := old[key]; was.sameConfig(k) {
			next[key] = was
			continue
		}
		if err := s.open(ctx, key, k); err != nil {
			s.log.Error("open sessions", "service", key, "err", err)
			continue
		}
		next[key] = k
	}
	s.services.Store(&next)
	for key, k := range old {
		if next[key] != k {
			time.AfterFunc(closeAfter, k.close)
		}
	}
}

// closeAfter is how long in-flight requests may keep using a service's previous session state.
const closeAfter = time.Minute

// sameConfig reports whether k and other have the same configuration.
func (k *serviceSessions) sameConfig(other *serviceSessions) bool {
	return k != nil && k.keyspace == other.keyspace && k.counted == other.counted &&
		(k.spec == other.spec || reflect.DeepEqual(k.spec, other.spec))
}

// counts reports whether a service's sessions must be counted. For owned sessions, the counts also
// show which replica is cheapest to remove.
func counts(spec *holdfast.Spec) bool {
	return spec.Scale != nil && (spec.Sessions.Mode == holdfast.OwnedSessions ||
		slices.ContainsFunc(spec.Scale.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.Live }))
}

// countEvery is how often sessions are counted.
const countEvery = time.Second

// countAll counts a service's sessions periodically until ctx is done.
func (s *sessions) countAll(ctx context.Context, k *serviceSessions, key string) {
	for {
		live, err := s.countOnce(ctx, k, key)
		if err == nil {
			k.live.Store(&live)
		} else if ctx.Err() == nil {
			s.log.Debug("count sessions", "service", key, "err", err)
		}
		if pause.For(ctx, pause.Aligned(countEvery)) != nil {
			return
		}
	}
}

// countOnce counts a service's sessions. Shared sessions are counted as keys in the store. Owned
// sessions are counted per ready replica. The key "" holds the remainder.
func (s *sessions) countOnce(ctx context.Context, k *serviceSessions, key string) (map[string]float64, error) {
	if k.spec.Mode == holdfast.SharedSessions {
		n, err := k.registry.Size(ctx)
		return map[string]float64{"": float64(n)}, err
	}
	total, err := k.registry.Total(ctx)
	if err != nil {
		return nil, err
	}
	live := map[string]float64{"": float64(total)}
	for _, id := range s.replicas(key) {
		n, err := k.registry.Count(ctx, id)
		if err != nil {
			return nil, err
		}
		live[id] = float64(n)
		live[""] -= float64(n)
	}
	live[""] = max(live[""], 0) // the counts are not read atomically
	return live, nil
}

// count adds session counts to loads.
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

func (s *sessions) all() map[string]*serviceSessions {
	if all := s.services.Load(); all != nil {
		return *all
	}
	return nil
}

// open initializes the rest of k from its configuration and starts its goroutines.
func (s *sessions) open(ctx context.Context, key string, k *serviceSessions) error {
	ttl := k.spec.TTL.Std()
	var owners *affinity.Owners
	var sealer *affinity.Sealer
	switch k.spec.Mode {
	case holdfast.OwnedSessions, holdfast.SharedSessions:
		var err error
		if k.registry, err = ownership.Open(cmp.Or(k.spec.Store, k.keyspace.URL(s.storeAt)), ttl); err != nil {
			return err
		}
		ctx, k.end = context.WithCancel(ctx)
		if k.counted {
			go s.countAll(ctx, k, key)
		}
		if k.spec.Mode == holdfast.SharedSessions {
			return nil
		}
		owners = affinity.NewOwners(k.registry, ttl, k.spec.HandOver.Std(), s.replica, s.onTakeover, s.log)
		go owners.Run(ctx)
	case holdfast.SealedSessions:
		sealer = affinity.NewSealer(k.keyspace.Password, key, k.spec.By.Cookie, ttl, s.now)
	}
	k.affinity = affinity.New(k.spec, owners, sealer)
	return nil
}

// rescue moves requests away from unhealthy session owners.
func (s *sessions) rescue(ctx context.Context) {
	for _, k := range s.all() {
		if k.affinity != nil {
			k.affinity.Rescue(ctx)
		}
	}
}

// savePollInterval is how often to check whether a replica has released its sessions.
const savePollInterval = 100 * time.Millisecond

// unsaved returns a function that waits until a draining replica has released its sessions or its
// handover timeout has passed. It returns nil if the replica saves sessions before it responds.
func (s *sessions) unsaved(replica string) func(context.Context) {
	rep := s.replica(replica)
	if rep == nil {
		return nil
	}
	k := s.all()[store.ServiceKey(rep.App, rep.Service)]
	handOver := handOverOf(s.state(), replica)
	if k == nil || k.registry == nil || handOver == 0 {
		return nil
	}
	return func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, handOver)
		defer cancel()
		defer context.AfterFunc(rep.Gone(), cancel)()
		for {
			n, err := k.registry.Count(ctx, replica)
			if err == nil && n == 0 || pause.For(ctx, savePollInterval) != nil {
				return
			}
		}
	}
}

// handOverOf returns the handover timeout of the replica's own release. The service's desired
// release may differ, which is often why the replica is draining.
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

// holder authenticates a token and returns the replica that it belongs to, if that replica may own
// sessions.
func (s *sessions) holder(token string) (ownership.Holder, bool) {
	id, _, err := ownership.SplitToken(token)
	if err != nil {
		return ownership.Holder{}, false
	}
	rep := s.replica(id)
	if rep == nil {
		return ownership.Holder{}, false
	}
	k := s.all()[store.ServiceKey(rep.App, rep.Service)]
	if k == nil || k.affinity == nil || k.registry == nil || !ownership.CheckToken(k.keyspace.Password, token) {
		return ownership.Holder{}, false
	}
	return ownership.Holder{Replica: id, Registry: k.registry, Ending: rep.Leaving().Done(), Gone: s.gone}, true
}

// gone reports whether a replica has ended, or its node is dead. A replica that this gateway does not know may be new, so it is not.
func (s *sessions) gone(replica string) bool {
	rep := s.replica(replica)
	return rep != nil && rep.Gone().Err() != nil
}

const (
	// bindRetry is the interval between attempts to listen for replicas. The address exists only
	// once the node has a replica network.
	bindRetry = 500 * time.Millisecond
	// bindRetryInUse is the interval while the address is in use. That happens when the previous
	// gateway runs as another user, because SO_REUSEPORT shares a port only within one user.
	bindRetryInUse = 10 * time.Millisecond
)

// serve serves the session ownership API to replicas on addr until ctx is done. A successor may
// listen on the same address at the same time.
func (s *sessions) serve(ctx context.Context, addr string) {
	listen := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(err, failed)
	}}
	server := &http.Server{Handler: ownership.Endpoint(s.holder), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	lastErr := ""
	for ctx.Err() == nil && addr != "" {
		again := bindRetry
		if s.owned() {
			l, err := listen.Listen(ctx, "tcp", addr)
			if err == nil {
				err = server.Serve(l)
			}
			if ctx.Err() == nil && lastErr != err.Error() {
				lastErr = err.Error()
				s.log.Warn("serve session API to replicas", "addr", addr, "err", err)
			}
			if errors.Is(err, unix.EADDRINUSE) {
				again = bindRetryInUse
			}
		}
		pause.For(ctx, again) //nolint:errcheck // the loop checks ctx
	}
}

// owned reports whether any service has owned sessions.
func (s *sessions) owned() bool {
	for _, k := range s.all() {
		if k.spec.Mode == holdfast.OwnedSessions {
			return true
		}
	}
	return false
}
