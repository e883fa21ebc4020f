package compose

import (
	"math"
	"time"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	defaultJoinTimeout   = holdfast.Duration(time.Minute)
	defaultIdleTimeout   = holdfast.Duration(30 * time.Second)
	defaultHealthTimeout = holdfast.Duration(15 * time.Second) // three of Agones' default periods
)

// readFleet reads x-holdfast.fleet. Its max is 0 unless the file sets it; see e.fleet.
func (e *entry) readFleet(x *reader) *holdfast.Fleet {
	r := x.section("fleet")
	if r == nil {
		return nil
	}
	f := &holdfast.Fleet{SDK: r.text("sdk"), Labels: nonEmpty(r.fields("labels")), Counters: r.counters("counters"), Lists: r.counters("lists")}
	f.Size.Buffer = r.numberOr("buffer", 0, validate.MaxReplicas, 1)
	f.Size.Min, _ = r.number("min", 0, validate.MaxReplicas)
	f.Size.Max, _ = r.number("max", 1, validate.MaxReplicas)
	capacity, _ := r.number("capacity", 1, validate.MaxCount)
	f.Capacity = int64(capacity)
	idle, health := defaultIdleTimeout, holdfast.Duration(0)
	if f.SDK != "" { // the server says when its match is over
		idle, health = 0, defaultHealthTimeout
	}
	f.JoinTimeout = r.duration("join_timeout", defaultJoinTimeout, true)
	f.IdleTimeout = r.duration("idle_timeout", idle, true)
	f.HealthTimeout = r.duration("health_timeout", health, true)
	r.done()
	return f
}

// counters reads a mapping from a name to a capacity and, for counters, a count.
func (r *reader) counters(key string) map[string]holdfast.Counter {
	all := r.section(key)
	if all == nil {
		return nil
	}
	out := map[string]holdfast.Counter{}
	for _, name := range sortedKeys(all.m) {
		o, count := all.section(name), 0
		capacity := o.numberOr("capacity", 0, math.MaxInt32, holdfast.MaxListCapacity) // Agones' default for both
		if key == "counters" {
			count, _ = o.number("count", 0, math.MaxInt32)
		}
		o.done()
		out[name] = holdfast.Counter{Count: int64(count), Capacity: int64(capacity)}
	}
	return out
}

// fleet completes the fleet's settings once the ports are known.
func (e *entry) fleet() {
	f := e.spec.Fleet
	if f == nil {
		return
	}
	for _, key := range [][]any{at("deploy", "replicas"), at("scale")} {
		if e.sets(key...) {
			e.bad(key, "a fleet grows with its allocations: use its buffer, min and max instead")
		}
	}
	if e.sets("x-holdfast", "sessions", "by") {
		e.bad(at("x-holdfast", "sessions", "by"), "players reach a fleet's servers by port or path: remove it")
	}
	for i := range e.spec.Ports {
		if p := &e.spec.Ports[i]; p.Published != 0 { // a range of one
			p.First, p.Last, p.PerReplica = p.Published, p.Published, true
		}
	}
	if f.Size.Max == 0 && len(e.spec.Ports) == 0 && len(e.spec.Routes) > 0 {
		e.bad(at("x-holdfast", "fleet"), "needs max: the maximum number of servers")
	}
	if f.Size.Max == 0 {
		f.Size.Max = min(e.spec.PortSlots(), validate.MaxReplicas)
	}
	if f.Size.Max == 0 { // another error says why
		f.Size.Max = validate.MaxReplicas
	}
}
