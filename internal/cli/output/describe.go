package output

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fleetNotes says how many allocated servers of each fleet still run another release.
func fleetNotes(services []api.ServiceView) (notes []string) {
	for _, s := range services {
		old := slices.DeleteFunc(slices.Clone(s.Replicas), func(r api.ReplicaView) bool { return r.Allocation == nil || r.Release == s.Release })
		if len(old) > 0 {
			notes = append(notes, fmt.Sprintf("%s: %s of an earlier release will stay until released (holdfast fleet ls)", s.Name, Plural(len(old), "allocated server")))
		}
	}
	return notes
}

// ReplicaName returns the name of a service's slot: "web.2".
func ReplicaName(service string, slot int) string { return fmt.Sprintf("%s.%d", service, slot) }

// UnreachableFrom names the working nodes that n cannot reach. It returns "" if there are none.
func UnreachableFrom(n api.NodeView, v api.ClusterView) string {
	var names []string
	for _, other := range v.Nodes {
		if n.Status.CannotReach(&other.Status) {
			names = append(names, other.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "cannot reach containers on " + strings.Join(names, ", ")
}

// ProblemNotes describes the problems that make services unreachable or, if served is set, that
// soon may. Each problem is listed once, with all affected services.
func ProblemNotes(services []api.ServiceView, served bool) []string {
	var order []api.Problem
	names := map[api.Problem][]string{}
	for _, s := range services {
		for _, p := range s.Problems {
			p.App, p.Service = "", ""
			if len(names[p]) == 0 && p.Served == served {
				order = append(order, p)
			}
			names[p] = append(names[p], s.Name)
		}
	}
	var out []string
	for _, p := range order {
		line := strings.Join(names[p], ", ") + ": " + p.What
		if p.Advice != "" {
			line += "\n  " + p.Advice
		}
		out = append(out, line)
	}
	return out
}

// ReplicaState returns a replica's state as one word. It is "waiting" until the node has seen the
// replica.
func ReplicaState(r api.ReplicaView) string {
	if r.Status.State == "" {
		return "waiting"
	}
	return string(r.Status.State)
}

// ReplicaReason returns the reason for a replica's state: the one its node reported, or the stop reason.
func ReplicaReason(r api.ReplicaView) string {
	switch {
	case r.WaitsForClients():
		return "waiting for " + ReplicaClients(r)
	case r.Status.Reason == ReplicaState(r): // a database member's reason begins with its own state
		return ""
	case r.Status.Reason != "":
		return strings.TrimPrefix(r.Status.Reason, ReplicaState(r)+": ")
	case r.InFlight > 0:
		return Plural(r.InFlight, "request") + " in flight"
	case r.Desired == holdfast.Stop:
		return r.StopReason
	case r.Status.State == holdfast.Failed:
		return fmt.Sprintf("exit code %d", r.Status.ExitCode)
	case r.Allocation != nil:
		return "allocated, " + Plural(r.Clients, "client")
	}
	return ""
}

// ReplicaClients returns the number of a replica's TCP and UDP clients, as "2 clients", or "" if it has none.
func ReplicaClients(r api.ReplicaView) string {
	if r.Clients == 0 {
		return ""
	}
	return Plural(r.Clients, "client")
}

// DrainNotes describes, for each service, the clients and matches that its outgoing replicas wait for.
func DrainNotes(now time.Time, services []api.ServiceView) (notes []string) {
	for _, s := range services {
		replicas, clients, until := 0, 0, now
		for _, r := range s.Replicas {
			if !r.WaitsForClients() {
				continue
			}
			replicas, clients = replicas+1, clients+r.Clients
			if r.DrainUntil.After(until) {
				until = r.DrainUntil
			}
		}
		if replicas > 0 {
			notes = append(notes, fmt.Sprintf("%[1]s: waiting up to %[2]s for %[3]s to leave %[4]s (holdfast service disconnect %[1]s ends the wait)",
				s.Name, Duration(until.Sub(now)), Plural(clients, "client"), Plural(replicas, "replica")))
		}
	}
	return append(notes, fleetNotes(services)...)
}

// Ports lists published ports: "8080->80/tcp".
func Ports(ports []holdfast.Port) string {
	var out []string
	for _, p := range ports {
		published := PublishedPort(p)
		if p.HostIP != "" {
			published = net.JoinHostPort(p.HostIP, published)
		}
		out = append(out, fmt.Sprintf("%s->%d/%s", published, p.Target, p.Protocol))
	}
	return strings.Join(out, ", ")
}

// PublishedPort returns p's published port, or its range if each replica has one.
func PublishedPort(p holdfast.Port) string {
	if p.PerReplica {
		return fmt.Sprintf("%d-%d", p.First, p.Last)
	}
	return strconv.Itoa(int(p.Published))
}

// ReplicaNode returns the name of a replica's machine, or "" if its pod has none yet.
func ReplicaNode(r api.ReplicaView, names *strings.Replacer) string {
	if holdfast.IsVirtual(r.Node) {
		return r.Status.Pod.Node
	}
	return names.Replace(r.Node)
}
