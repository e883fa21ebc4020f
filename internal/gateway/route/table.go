// Package route owns the gateway's routing table: which service, release and replica may answer a request, a connection
// or a datagram. A Table is one immutable value made from a snapshot of the store; all functions are pure.
//
// May import only holdfast (the root), gateway/{filter,message,proxyproto,static}, store and the standard library.
package route

import (
	"fmt"
	"net/netip"
	"regexp"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/static"
)

// Table says where traffic may go, at one revision of the store. It never changes.
type Table struct {
	Revision int64
	Backends []*Backend // sorted by Key
	Routes   []*Route   // sorted by host, then as they are tried
	Ports    []*Port    // sorted by protocol, number, address
	Replicas []Replica  // every replica that has not ended, and those that ended and are still recorded; sorted by ID
	Problems []Problem  // what was asked for and could not be had

	exact    map[string]*paths // by host
	wildcard map[string]*paths // by what follows the first label, with its dot
	any      *paths
	secure   map[string]bool // hosts of routes with TLS; of a wildcard what follows the "*"
}

// Backend is what answers one route or port: replicas of one service.
type Backend struct {
	Key       string // unique in the cluster, the same in every table
	Index     int    // in Table.Backends
	App       string
	Service   string
	Endpoints []Endpoint // ready ones, the nearest first, then sorted by replica
	// Idle says why there is no point in waiting for an endpoint (the service is scaled to zero); "" when there is.
	Idle string
	// Static is set when some of Endpoints are files.
	Static bool
	// Limit is how many requests and connections a replica gets at a time from this gateway; 0: no limit.
	Limit int
	// Latency is how long replicas are to take at most until they begin to answer, where the service scales by that; else 0.
	Latency time.Duration
	// HoldFor is how long at most something waits for an endpoint; 0: as the gateway is told.
	HoldFor time.Duration
	// Sessions says which replica a session's datagrams go to; nil: those of a flow go to any.
	Sessions *holdfast.Sessions
	// ClientConns is how many connections and flows one client may have to the service's ports that are not HTTP; 0: no bound.
	ClientConns int
	// RetryPercent is how many of 100 requests may be sent again; 0 is the default.
	RetryPercent int
}

// Owner is the service's name with its app's.
func (b *Backend) Owner() string { return b.App + "/" + b.Service }

// Endpoint is a port of a replica that is ready for traffic, or the files of one.
type Endpoint struct {
	Replica string
	Release int
	Addr    netip.AddrPort
	Distance
	// Site has the files of a static replica; nil for all others. Build leaves it to the gateway, which opens them.
	Site *static.Site
	// ProxyProtocol is what relayed TCP connections begin with.
	ProxyProtocol proxyproto.Version
	// HTTP2 is set when the replica speaks nothing else there.
	HTTP2 bool
}

// Distance says how far a replica is from the gateway.
type Distance int

// Distances.
const (
	SameNode  Distance = iota
	SameZone           // the nodes' label "zone" is the same
	Elsewhere          // or there are no such labels
	Doubtful           // its node is silent: for when there is no other
)

// Route sends HTTP requests to a backend.
type Route struct {
	Index   int    // in Table.Routes
	Host    string // "" any; "*.example.com" one label; lower case
	Path    string // starts with "/", ends with none but for "/" itself; an exact one is as it was given
	Exact   bool   // Path is the whole path
	Strip   bool   // Path is cut off before the request is forwarded
	Backend *Backend
	// Canary is set while another release serves a part of the clients; Backend then is the others'.
	Canary *Canary
	// Spec is what the service says of the route; nil for that of a published port.
	Spec *holdfast.Route
	// Filter is what is done on the way; nil is nothing. Build leaves it to the gateway, which keeps what it counts.
	Filter *filter.Chain
	// Sessions says which replicas a client's requests go to; nil: to any.
	Sessions *holdfast.Sessions
	// Whole is set when more of a request matters than its host and path: what the route asks for, its filter, its sessions,
	// its canary, or the access rules of its service's other routes.
	Whole bool
	// Std is set when the loops leave the route to package std: it compresses, replaces bodies, has a mirror, or a replica that
	// speaks HTTP/2 alone.
	Std bool

	name    string
	pattern *regexp.Regexp // in place of Path
	asks    asks

	guards       guards   // of its service, by the paths that clients send
	serverGuards guards   // the same, by the paths that replicas get; nil if neither this route nor a guarded one rewrites
	target       string   // see targetOf; set with serverGuards
	rules        string   // see accessRules; "" if it has none
	reserved     []string // headers that clients may not send
}

// String returns the route as `holdfast route ls` prints it: host and path, then what else it asks for.
func (r *Route) String() string { return r.name }

// Timeout returns how long a replica may take to begin its answer: the route's own bound, or otherwise.
func (r *Route) Timeout(otherwise time.Duration) time.Duration {
	if r == nil || r.Spec == nil || r.Spec.Timeout <= 0 {
		return otherwise
	}
	return time.Duration(r.Spec.Timeout)
}

// Attempts returns how often a request is sent at most; 0 is the default. It may be called on nil, as Timeout may.
func (r *Route) Attempts() int {
	if r == nil || r.Spec == nil || r.Spec.Retries == nil {
		return 0
	}
	return r.Spec.Retries.Attempts
}

// AccessLog returns which of the route's requests are logged; nil: as the gateway is told.
func (r *Route) AccessLog() *holdfast.AccessLog {
	if r == nil || r.Spec == nil {
		return nil
	}
	return r.Spec.AccessLog
}

// Template returns the path that the route takes as its service gives it: the name of what is asked for, in traces.
func (r *Route) Template() string {
	if r.Spec != nil && r.Spec.Regexp != "" {
		return r.Spec.Regexp
	}
	return r.Path
}

// Port is a port that the gateway opens on its node.
type Port struct {
	Listen  Listen
	Both    bool // Listen is any address of IPv4: any of IPv6 too
	Backend *Backend
	// HTTP is set when the port's traffic is HTTP: requests are then balanced one by one, held and retried. Its Route
	// is not in Table.Routes: it takes every host and path.
	HTTP *Route
}

// Listen names where a port listens.
type Listen struct {
	Protocol string // tcp, udp
	Addr     netip.AddrPort
}

// Meets reports whether a node cannot have l and m both.
func (l Listen) Meets(m Listen) bool {
	a, b := l.Addr.Addr(), m.Addr.Addr()
	any := !a.IsValid() || !b.IsValid() || a.IsUnspecified() || b.IsUnspecified()
	return l.Protocol == m.Protocol && l.Addr.Port() == m.Addr.Port() && (any || a.Unmap() == b.Unmap())
}

// Publisher returns whose port is in the way of a listener at l; nil when none is.
func (t *Table) Publisher(l Listen) *Backend {
	for _, p := range t.Ports {
		if p.Listen.Meets(l) {
			return p.Backend
		}
	}
	return nil
}

func (l Listen) String() string { return l.Protocol + " " + l.Addr.String() }

// Phase of a replica as the gateway sees it. A replica only moves forward but for Ready and Waiting.
type Phase int

// Phases.
const (
	Waiting  Phase = iota // not ready, or not any more
	Ready                 // gets traffic
	Draining              // gets no new traffic; its end was asked for
	Ended                 // its processes are gone
)

// Replica is what the table knows of a replica.
type Replica struct {
	ID      string
	App     string
	Service string
	Release int
	Phase   Phase
	Closed  bool   // gets no new owned sessions
	Files   *Files // of a static replica of this gateway's node; nil for all others
}

// Files say where a static replica's files are and how they are served.
type Files struct {
	Image string // reference, with its digest
	Spec  holdfast.Static
}

// Problem is something in a service's spec that the gateway cannot serve.
type Problem struct {
	App, Service string
	What         string // "route example.com/api", "port tcp 0.0.0.0:8080"
	Why          string
}

func (p Problem) String() string {
	return fmt.Sprintf("%s/%s: %s: %s", p.App, p.Service, p.What, p.Why)
}
