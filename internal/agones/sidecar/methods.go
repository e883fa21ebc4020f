package sidecar

import (
	"context"
	"math"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/holdfast/holdfast/internal/agones/sdkpb"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A method is one call of the SDK with one request and one response. Errors are gRPC statuses.
type method func(ctx context.Context, s *state, decode func(proto.Message) error) (proto.Message, error)

// unary makes a method of f, which runs with the state locked.
func unary[T any, In interface {
	*T
	proto.Message
}, Out proto.Message](f func(*state, In) (Out, error)) method {
	return func(ctx context.Context, s *state, decode func(proto.Message) error) (proto.Message, error) {
		in := In(new(T))
		if err := decode(in); err != nil {
			return nil, err
		}
		if err := s.lock(ctx); err != nil {
			return nil, err
		}
		defer s.mu.Unlock()
		out, err := f(s, in)
		return proto.Clone(out), err
	}
}

type empty = emptypb.Empty

// changedLocked notifies watchers, and returns the response of a method that has none.
func (s *state) changedLocked() (*empty, error) {
	s.notifyLocked()
	return new(empty), nil
}

// ready makes the server available. The first call does not end an allocation, because the server may be resuming a match.
func (s *state) ready(*empty) (*empty, error) {
	if s.requested == holdfast.GameAllocated || s.requested != "" && s.allocatedLocked() {
		s.reuses++
	}
	s.requestLocked(holdfast.GameReady)
	return s.changedLocked()
}

func (s *state) allocate(*empty) (*empty, error) {
	s.requestLocked(holdfast.GameAllocated)
	return s.changedLocked()
}

func (s *state) shutdown(*empty) (*empty, error) {
	s.requestLocked(holdfast.GameShutdown)
	return s.changedLocked()
}

// reserve keeps the server from being allocated or stopped for some seconds, or with 0 until its next request.
func (s *state) reserve(d *sdkpb.Duration) (*empty, error) {
	if d.Seconds < 0 || d.Seconds > math.MaxInt32 {
		return nil, status.Errorf(codes.InvalidArgument, "cannot reserve for %d seconds", d.Seconds)
	}
	if s.requestLocked(holdfast.GameReserved); d.Seconds > 0 {
		var timer *time.Timer
		timer = time.AfterFunc(time.Duration(d.Seconds)*time.Second, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.reservation == timer {
				s.requestLocked(holdfast.GameReady)
				s.notifyLocked()
			}
		})
		s.reservation = timer
	}
	return s.changedLocked()
}

func (s *state) ping(*empty) (*empty, error) {
	if s.health != nil {
		s.health.Reset(s.view.Fleet.HealthTimeout.Std())
	}
	return new(empty), nil
}

func (s *state) gameServer(*empty) (*sdkpb.GameServer, error) { return s.gameServerLocked(), nil }

func (s *state) setLabel(kv *sdkpb.KeyValue) (*empty, error) {
	if why := holdfast.GameLabelProblem(kv.Key, kv.Value); why != "" {
		return nil, status.Errorf(codes.InvalidArgument, "label %q %s", kv.Key, why)
	}
	if _, has := s.labels[holdfast.SDKLabelPrefix+kv.Key]; !has && len(s.labels) >= holdfast.MaxGameLabels {
		return nil, status.Errorf(codes.ResourceExhausted, "a server can set %d labels: use annotations", holdfast.MaxGameLabels)
	}
	s.labels[holdfast.SDKLabelPrefix+kv.Key] = kv.Value
	return s.changedLocked()
}

func (s *state) setAnnotation(kv *sdkpb.KeyValue) (*empty, error) {
	if why := holdfast.GameLabelProblem(kv.Key, ""); why != "" {
		return nil, status.Errorf(codes.InvalidArgument, "annotation %q %s", kv.Key, why)
	}
	s.annotations[holdfast.SDKLabelPrefix+kv.Key] = kv.Value
	return s.changedLocked()
}

func (s *state) counter(in *sdkpb.Item) (*sdkpb.Counter, error) {
	c, ok := s.counters[in.Name]
	if !ok {
		return nil, status.Errorf(codes.NotFound, "counter %q not found: declare it in x-holdfast.fleet.counters", in.Name)
	}
	return &sdkpb.Counter{Name: in.Name, Count: c.Count, Capacity: c.Capacity}, nil
}

// updateCounter sets the capacity, then the count, and then adds the difference. A lower capacity truncates the count.
func (s *state) updateCounter(in *sdkpb.UpdateCounterRequest) (*sdkpb.Counter, error) {
	u := in.GetUpdate()
	c, err := s.counter(&sdkpb.Item{Name: u.GetName()})
	if err != nil {
		return nil, err
	}
	if u.Capacity != nil {
		c.Capacity, c.Count = u.Capacity.Value, min(c.Count, u.Capacity.Value)
	}
	if u.Count != nil {
		c.Count = u.Count.Value
	}
	if c.Count < 0 || c.Count > c.Capacity || u.CountDiff < -c.Count || u.CountDiff > c.Capacity-c.Count {
		return nil, status.Errorf(codes.OutOfRange, "out of range: counter %s must stay between 0 and its capacity of %d", c.Name, c.Capacity)
	}
	c.Count += u.CountDiff
	s.counters[c.Name] = holdfast.Counter{Count: c.Count, Capacity: c.Capacity}
	s.notifyLocked()
	return c, nil
}

func (s *state) list(in *sdkpb.Item) (*sdkpb.List, error) {
	l, ok := s.lists[in.Name]
	if !ok {
		return nil, status.Errorf(codes.NotFound, "list %q not found: declare it in x-holdfast.fleet.lists", in.Name)
	}
	return l, nil
}

// updateList replaces the fields in the mask, or without one those that are not empty. Values beyond the capacity are dropped.
func (s *state) updateList(in *sdkpb.UpdateListRequest) (*sdkpb.List, error) {
	next, paths := in.GetList(), in.GetUpdateMask().GetPaths()
	l, err := s.list(&sdkpb.Item{Name: next.GetName()})
	switch {
	case err != nil:
		return nil, err
	case len(paths) > 0 && !in.UpdateMask.IsValid(next):
		return nil, status.Errorf(codes.InvalidArgument, "invalid update mask %q: use capacity and values", paths)
	case next.Capacity < 0 || next.Capacity > holdfast.MaxListCapacity:
		return nil, status.Errorf(codes.OutOfRange, "out of range: the capacity of a list is between 0 and %d", holdfast.MaxListCapacity)
	}
	if slices.Contains(paths, "capacity") || len(paths) == 0 && next.Capacity != 0 {
		l.Capacity = next.Capacity
	}
	if slices.Contains(paths, "values") || len(paths) == 0 && len(next.Values) > 0 {
		l.Values = nil
		for _, v := range next.Values {
			if int64(len(l.Values)) < l.Capacity && !slices.Contains(l.Values, v) {
				l.Values = append(l.Values, v)
			}
		}
	}
	l.Values = l.Values[:min(int64(len(l.Values)), l.Capacity)]
	s.notifyLocked()
	return l, nil
}

func (s *state) addValue(in *sdkpb.Item) (*sdkpb.List, error) {
	l, err := s.list(in)
	switch {
	case err != nil:
		return nil, err
	case slices.Contains(l.Values, in.Value):
		return nil, status.Errorf(codes.AlreadyExists, "%q already exists in list %s", in.Value, l.Name)
	case int64(len(l.Values)) >= l.Capacity:
		return nil, status.Errorf(codes.OutOfRange, "out of range: list %s is full, with %d values", l.Name, l.Capacity)
	}
	l.Values = append(l.Values, in.Value)
	s.notifyLocked()
	return l, nil
}

func (s *state) removeValue(in *sdkpb.Item) (*sdkpb.List, error) {
	l, err := s.list(in)
	if err != nil {
		return nil, err
	}
	i := slices.Index(l.Values, in.Value)
	if i < 0 {
		return nil, status.Errorf(codes.NotFound, "%q not found in list %s", in.Value, l.Name)
	}
	l.Values = slices.Delete(l.Values, i, i+1)
	s.notifyLocked()
	return l, nil
}
