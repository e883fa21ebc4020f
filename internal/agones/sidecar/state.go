package sidecar

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/agones"
	"github.com/holdfast/holdfast/internal/agones/sdkpb"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// state is one game server's state. Its maps exist once known is closed.
type state struct {
	known chan struct{} // closed when the first View has arrived

	mu          sync.Mutex
	changed     chan struct{} // closed and replaced on every change
	version     int
	view        agones.View
	requested   holdfast.GameState
	reuses      int
	unhealthy   string
	labels      map[string]string // set by the server
	annotations map[string]string // set by the server and by allocations
	counters    map[string]holdfast.Counter
	lists       map[string]*sdkpb.List
	applied     map[string]bool               // IDs of the allocations in view whose annotations were applied
	backlogs    map[*[]*sdkpb.GameServer]bool // for each watcher, the allocations that it has yet to see
	reservation *time.Timer                   // nil unless it is reserved for a limited time
	health      *time.Timer                   // nil until it is ready
}

func newState() *state {
	return &state{known: make(chan struct{}), changed: make(chan struct{}), backlogs: map[*[]*sdkpb.GameServer]bool{}}
}

// lock waits for the first View, and locks s unless it returns an error.
func (s *state) lock(ctx context.Context) error {
	select {
	case <-s.known:
		s.mu.Lock()
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

func (s *state) notifyLocked() {
	s.version++
	close(s.changed)
	s.changed = make(chan struct{})
}

// setView applies a View from the agent.
func (s *state) setView(v agones.View) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.notifyLocked()
	if s.view = v; s.lists == nil {
		defer close(s.known)
		s.labels, s.annotations, s.counters, s.lists = map[string]string{}, map[string]string{}, map[string]holdfast.Counter{}, map[string]*sdkpb.List{}
		maps.Copy(s.counters, v.Fleet.Counters)
		for name, l := range v.Fleet.Lists {
			s.lists[name] = &sdkpb.List{Name: name, Capacity: l.Capacity}
		}
	}
	before := s.applied
	s.applied = map[string]bool{}
	for _, a := range v.Allocations {
		if s.applied[a.ID] = true; before[a.ID] {
			continue
		}
		maps.Copy(s.annotations, a.Request.Annotations)
		s.annotations["agones.dev/last-allocated"] = a.Since.UTC().Format(time.RFC3339Nano)
		s.version++
		for backlog := range s.backlogs {
			if len(*backlog) < maxBacklog {
				*backlog = append(*backlog, s.gameServerLocked())
			}
		}
	}
}

// maxBacklog limits the memory that a watcher takes which does not read.
const maxBacklog = 1000

// allocatedLocked reports whether the cluster has allocated the server, and the server has not ended that allocation.
func (s *state) allocatedLocked() bool {
	return slices.ContainsFunc(s.view.Allocations, func(a *holdfast.Allocation) bool { return a.Holds() && a.Reuses == s.reuses })
}

// requestLocked records the state that the server asks for.
func (s *state) requestLocked(next holdfast.GameState) {
	if s.reservation != nil {
		s.reservation.Stop()
		s.reservation = nil
	}
	if timeout := s.view.Fleet.HealthTimeout; s.health == nil && timeout > 0 {
		s.health = time.AfterFunc(timeout.Std(), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.unhealthy = fmt.Sprintf("no health ping for %v", timeout)
			s.notifyLocked()
		})
	}
	if s.requested != holdfast.GameShutdown {
		s.requested = next
	}
}

// phaseLocked returns the state that the server sees. Allocated and Reserved mean that the cluster has recorded it.
func (s *state) phaseLocked() string {
	switch {
	case s.requested == holdfast.GameShutdown:
		return string(s.requested)
	case s.unhealthy != "":
		return "Unhealthy"
	case s.requested == "":
		return "Scheduled"
	case s.allocatedLocked():
		return string(holdfast.GameAllocated)
	case s.requested == holdfast.GameAllocated, s.requested == holdfast.GameReserved && !s.view.Reserved:
		return string(holdfast.GameReady)
	}
	return string(s.requested)
}

func (s *state) gameServerLocked() *sdkpb.GameServer {
	const threshold = 3
	r, f := &s.view.Replica, &s.view.Fleet
	labels := map[string]string{"agones.dev/fleet": r.Service}
	maps.Copy(labels, f.Labels)
	maps.Copy(labels, s.labels)
	st := &sdkpb.Status{
		State: s.phaseLocked(), Address: s.view.Address, Addresses: []*sdkpb.Address{{Type: "ExternalIP", Address: s.view.Address}},
		Counters: map[string]*sdkpb.CounterStatus{}, Lists: map[string]*sdkpb.ListStatus{},
	}
	for _, p := range s.view.Ports {
		st.Ports = append(st.Ports, &sdkpb.Port{Name: cmp.Or(p.Name, "default"), Port: int32(p.Published)})
	}
	for name, c := range s.counters {
		st.Counters[name] = &sdkpb.CounterStatus{Count: c.Count, Capacity: c.Capacity}
	}
	for name, l := range s.lists {
		st.Lists[name] = &sdkpb.ListStatus{Capacity: l.Capacity, Values: slices.Clone(l.Values)}
	}
	return &sdkpb.GameServer{
		ObjectMeta: &sdkpb.ObjectMeta{
			Name: r.ServerID(), Namespace: r.App, Uid: r.ID, Generation: int64(r.Release), CreationTimestamp: r.Created.Unix(),
			ResourceVersion: strconv.Itoa(s.version), Labels: labels, Annotations: maps.Clone(s.annotations),
		},
		Spec: &sdkpb.Spec{Health: &sdkpb.Health{
			Disabled: f.HealthTimeout == 0, FailureThreshold: threshold, PeriodSeconds: max(1, int32(f.HealthTimeout.Std().Seconds())/threshold),
		}},
		Status: st,
	}
}

// watch calls send with the game server now and after each change, until ctx is done or send fails. Changes may be merged, but
// never two allocations.
func (s *state) watch(ctx context.Context, send func(*sdkpb.GameServer) error) error {
	backlog := new([]*sdkpb.GameServer)
	defer func() { s.mu.Lock(); defer s.mu.Unlock(); delete(s.backlogs, backlog) }()
	for last := new(sdkpb.GameServer); ; {
		if err := s.lock(ctx); err != nil {
			return err
		}
		updates, changed := append(*backlog, s.gameServerLocked()), s.changed
		*backlog, s.backlogs[backlog] = nil, true
		s.mu.Unlock()
		for _, now := range updates {
			if last.ObjectMeta != nil {
				last.ObjectMeta.ResourceVersion = now.ObjectMeta.ResourceVersion
			}
			if proto.Equal(last, now) {
				continue
			}
			last = proto.CloneOf(now)
			if err := send(now); err != nil {
				return err
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *state) reportLocked() agones.Report {
	counters := maps.Clone(s.counters)
	for name, l := range s.lists {
		counters[name] = holdfast.Counter{Count: int64(len(l.Values)), Capacity: l.Capacity}
	}
	return agones.Report{Unhealthy: s.unhealthy, Status: holdfast.GameStatus{State: s.requested, Reuses: s.reuses, Labels: maps.Clone(s.labels), Counters: counters}}
}

// batchInterval is how often labels and counters are reported at most, as in Agones. A change of state is reported at once.
const batchInterval = time.Second

// serveAgent exchanges views and reports on conn until it ends.
func (s *state) serveAgent(conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer cancel()
		for views := json.NewDecoder(bufio.NewReader(conn)); ; {
			var v agones.View
			if views.Decode(&v) != nil {
				return
			}
			s.setView(v)
		}
	}()
	var sent agones.Report
	var batch <-chan time.Time // nil once the interval has passed
	for ctx.Err() == nil && s.lock(ctx) == nil {
		now, changed := s.reportLocked(), s.changed
		s.mu.Unlock()
		urgent := now.Status.State != sent.Status.State || now.Status.Reuses != sent.Status.Reuses || now.Unhealthy != sent.Unhealthy
		if urgent || batch == nil && !reflect.DeepEqual(now, sent) {
			if json.NewEncoder(conn).Encode(now) != nil {
				return
			}
			sent, batch = now, time.After(batchInterval)
		}
		select {
		case <-changed:
		case <-batch:
			batch = nil
		case <-ctx.Done():
		}
	}
}
