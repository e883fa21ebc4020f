package main

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const (
	perNode    = 100 // replicas
	perService = 100 // replicas
	perApp     = 25  // services: their replicas fill a network of 4,094 addresses by more than half
	zones      = 3
)

// world is a converged cluster: all replicas are ready and spread over zones and nodes.
type world struct{ nodes int }

func (w world) replicas() int { return w.nodes * perNode }

func (w world) records() []any {
	records := make([]any, 0, 2*w.nodes+2*w.replicas()+w.replicas()/10)
	for i := range w.nodes {
		records = append(records, &holdfast.Node{
			ID: nodeID(i), Name: nodeID(i), CPUs: 64, MemBytes: 256 << 30, Labels: map[string]string{"zone": zone(i)}, Gateway: true,
		})
	}
	next := 0 // node
	for service := range w.replicas() / perService {
		app := service / perApp
		if service%perApp == 0 {
			records = append(records, newApp(app))
		}
		svc, rel := newService(app, fmt.Sprintf("s%03d", service%perApp), perService, true)
		svc.Stable, svc.Rollout = 1, holdfast.Rollout{To: 1, Phase: holdfast.Done}
		records = append(records, svc, rel)
		for slot := 1; slot <= perService; slot++ {
			r := newReplica(svc, slot, nodeID(next%w.nodes), address(app, service%perApp*perService+slot))
			records = append(records, r, ready(r))
			next++
		}
	}
	return records
}

func nodeID(i int) string  { return fmt.Sprintf("n%05d", i) }
func zone(i int) string    { return fmt.Sprint("z", i%zones) }
func appName(i int) string { return fmt.Sprintf("app%03d", i) }

func network(app int) netip.Prefix {
	const size = 1 << 12
	at := uint32(10<<24 + app*size)
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(at >> 24), byte(at >> 16), byte(at >> 8), 0}), 20)
}

func address(app, i int) netip.Addr {
	b := network(app).Addr().As4()
	b[2], b[3] = b[2]+byte(i>>8), byte(i)
	return netip.AddrFrom4(b)
}

func newApp(i int) *holdfast.App {
	return &holdfast.App{Name: appName(i), Networks: map[string]holdfast.Network{"default": {Name: appName(i) + "_default", Subnet: network(i)}}}
}

func newService(app int, name string, replicas int, networked bool) (*holdfast.Service, *holdfast.Release) {
	spec := holdfast.Spec{
		Name: name, Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: replicas, Image: name + ":1",
		Resources: holdfast.Resources{ReservedCPUs: 0.1, ReservedMemBytes: 128 << 20},
		Restart:   holdfast.Restart{Condition: "any", Window: holdfast.Duration(10 * time.Second)},
		Update:    holdfast.Update{Order: "start-first", Parallelism: 1, Deadline: holdfast.Duration(time.Minute)},
	}
	if networked {
		spec.Networks = []holdfast.Attachment{{Network: "default"}}
	}
	svc := &holdfast.Service{App: appName(app), Name: name, Release: 1, Last: 1}
	return svc, &holdfast.Release{App: svc.App, Service: name, Number: 1, Spec: spec}
}

func newReplica(svc *holdfast.Service, slot int, node string, at netip.Addr) *holdfast.Replica {
	return &holdfast.Replica{
		ID: fmt.Sprintf("%s-%s-%d-abcdef", svc.App, svc.Name, slot), App: svc.App, Service: svc.Name, Release: 1, Slot: slot,
		Node: node, Desired: holdfast.Run, Created: start.Add(-time.Hour), Addresses: map[string]netip.Addr{"default": at},
		Reason: "first replica of release 1", Placed: "0 of the service in zone=z0, 0 of the service on it, 10 % reserved, 99 replicas in total",
	}
}

func ready(r *holdfast.Replica) *holdfast.Status {
	at := r.Created.Add(time.Second)
	return &holdfast.Status{ID: r.ID, Node: r.Node, State: holdfast.Running, Ready: true, Since: at, Started: at, ReadyAt: at, PID: 4711}
}

func oneReplica() *holdfast.Replica {
	svc, _ := newService(0, "s000", perService, true)
	return newReplica(svc, 1, nodeID(0), address(0, 1))
}

func failed(tx *store.Tx) error {
	st := ready(oneReplica())
	st.State, st.Ready, st.ExitCode, st.Finished = holdfast.Failed, false, 1, start
	tx.Put(st)
	return nil
}

// change is an event in a converged world and the plan expected for it.
type change struct {
	what            string
	change          func(*store.Tx) error
	actions, placed int
}

func (w world) changes(more int) []change {
	first := w.replicas() / perService / perApp // the first unused app number
	return []change{
		{what: "nothing", change: func(*store.Tx) error { return nil }},
		{what: "one replica failed", actions: 2, placed: 1, change: failed},
		{what: fmt.Sprintf("%d new, services of %d", more, perService), actions: more, placed: more, change: func(tx *store.Tx) error {
			for i := range more / perService {
				app := first + i/perApp
				if i%perApp == 0 {
					tx.Put(newApp(app))
				}
				svc, rel := newService(app, fmt.Sprintf("s%03d", i%perApp), perService, true)
				tx.Put(svc)
				tx.Put(rel)
			}
			return nil
		}},
		{what: fmt.Sprintf("%d new, services of 4", more), actions: more, placed: more, change: func(tx *store.Tx) error {
			const each, inApp = 4, 500
			for i := range more / each {
				if i%inApp == 0 {
					tx.Put(newApp(first + i/inApp))
				}
				svc, rel := newService(first+i/inApp, fmt.Sprintf("t%03d", i%inApp), each, true)
				tx.Put(svc)
				tx.Put(rel)
			}
			return nil
		}},
		{what: fmt.Sprintf("%d new, one service", more), actions: more, placed: more, change: func(tx *store.Tx) error {
			svc, rel := newService(first, "large", more, false)
			tx.Put(newApp(first))
			tx.Put(svc)
			tx.Put(rel)
			return nil
		}},
	}
}
