// Package route builds the gateway's routing table, which maps requests, connections and datagrams
// to services, releases and replicas. A Table is an immutable value built from a store snapshot;
// all functions are pure.
//
// May import only package holdfast, gateway/{filter,message,proxyproto,static}, store and the
// standard library.
package route

import (
	"fmt"
	"net/netip"
	"regexp"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/internal/gateway/static"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Table is the routing table at one store revision. It is immutable.
type Table struct {
	Revision int64
	Backends []*Backend // sorted by Key
	Routes   []*Route   // sorted by host, then in match order
	Ports    []*Port    // sorted by protocol, number, address
	Replicas []Replica  // all replicas in the store, including stopped ones; sorted by ID
	Problems []Problem  // routes and ports that cannot be served

	KeepsClients   bool               // some replica does
	TrustedProxies proxyproto.Proxies // see holdfast.Ingress

	ports    map[Listen]*Port
	exact    map[string]*paths // by host
	wildcard map[string]*paths // by the host without its first label, starting with the dot
	any      *paths
	secure   map[string]bool // hosts of TLS routes; wildcards without the "*"
}

// Backend is the set of a service's replicas that serve one route or port.
type Backend struct {
	Key       string // unique in the cluster and stable across tables
	Index     int    // in Table.Backends
	App       string
	Service   string
	Endpoints []Endpoint // ready only; sorted by distance, then by replica
	// Draining are the endpoints that only serve existing clients. A gateway may inherit those from its predecessor.
	Draining []Endpoint
	// Idle is the reason why no endpoint is expected, such as the service being scaled to zero. It
	// is "" if waiting makes sense.
	Idle string
	// Static is set when some of Endpoints are files.
	Static bool
	// Limit is the number of concurrent requests and connections per replica from this gateway; 0
	// means no limit.
	Limit int
	// Latency is the autoscaling target for the time to first byte, or 0.
	Latency time.Duration
	// HoldFor is the maximum wait for an endpoint; 0 means the gateway's default.
	HoldFor time.Duration
	// Sessions configures session affinity for datagrams. If nil, a flow goes to any replica.
	Sessions *holdfast.Sessions
	// ClientConns limits one client's connections and flows to the service's non-HTTP ports; 0
	// means no limit.
	ClientConns int
	// RetryPercent is the retry budget as a percentage of requests; 0 means the default.
	RetryPercent int
}

// Owner returns the service's name as app/service.
func (b *Backend) Owner() string { return b.App + "/" + b.Service }

// Endpoint is a port of a ready replica, or a static replica's files.
type Endpoint struct {
	Replica string
	Release int
	Addr    netip.AddrPort
	Distance
	// Site holds a static replica's files and is nil otherwise. Build does not set it; the gateway
	// does.
	Site *static.Site
	// ProxyProtocol is the header version sent at the start of relayed TCP connections.
	ProxyProtocol proxyproto.Version
	// HTTP2 is set if the port accepts only HTTP/2.
	HTTP2 bool
	// NodeNetwork is set if Addr is in the network between nodes, whose rules can give relayed traffic its client's address.
	NodeNetwork bool
}

// Distance says how far a replica is from the gateway.
type Distance int

// Distances.
const (
	SameNode Distance = iota
	SameZone          // the nodes have the same "zone" label
	Remote            // another zone, or no zone labels
	Suspect           // its node is missing heartbeats; used as a last resort
)

// Route sends HTTP requests to a backend.
type Route struct {
	Index   int    // in Table.Routes
	Host    string // "" any; "*.example.com" one label; lower case
	Path    string // starts with "/"; no trailing "/" unless it is "/" or Exact
	Exact   bool   // Path is the whole path
	Strip   bool   // Path is removed before the request is forwarded
	Backend *Backend
	// Canary is set while a canary release serves some clients. Backend then serves the rest.
	Canary *Canary
	// Spec is the route's configuration; nil for the route of a published port.
	Spec *holdfast.Route
	// Filter is the route's filter chain, or nil. Build does not set it; the gateway does, so that
	// its counters outlive the table.
	Filter *filter.Chain
	// Sessions configures session affinity. If nil, requests go to any replica.
	Sessions *holdfast.Sessions
	// NeedsRequest is set if routing needs more of a request than its host and path: for matchers,
	// filters, sessions, a canary, or the access rules of the service's other routes.
	NeedsRequest bool
	// Std is set if the event loops delegate the route to package nethttp, because it compresses,
	// replaces bodies, has a mirror, or has an HTTP/2-only replica.
	Std bool

	name     string
	pattern  *regexp.Regexp // replaces Path if set
	matchers matchers

	guards       guards   // of its service, by the paths that clients send
	serverGuards guards   // the same, by the paths that replicas get; nil if neither this route nor a guarded one rewrites
	target       string   // see targetOf; set with serverGuards
	rules        string   // see accessRules; "" if it has none
	reserved     []string // headers that clients may not send
}

// String returns the route as `holdfast route ls` prints it: host, path and matchers.
func (r *Route) String() string { return r.name }

// Timeout returns how long a replica may take to start its response: the route's timeout, or
// fallback.
func (r *Route) Timeout(fallback time.Duration) time.Duration {
	if r == nil || r.Spec == nil || r.Spec.Timeout <= 0 {
		return fallback
	}
	return time.Duration(r.Spec.Timeout)
}

// Attempts returns the maximum number of attempts per request; 0 means the default. Like Timeout,
// it may be called on nil.
func (r *Route) Attempts() int {
	if r == nil || r.Spec == nil || r.Spec.Retries == nil {
		return 0
	}
	return r.Spec.Retries.Attempts
}

// AccessLog returns the route's access log settings, or nil to use the gateway's.
func (r *Route) AccessLog() *holdfast.AccessLog {
	if r == nil || r.Spec == nil {
		return nil
	}
	return r.Spec.AccessLog
}

// Template returns the route's path pattern, which names its requests in traces.
func (r *Route) Template() string {
	if r.Spec != nil && r.Spec.Regexp != "" {
		return r.Spec.Regexp
	}
	return r.Path
}

// Port is a port that the gateway opens on its node.
type Port struct {
	Listen    Listen
	DualStack bool // Listen is the IPv4 wildcard; also listen on the IPv6 wildcard
	Backend   *Backend
	// HTTP is set if the port carries HTTP. Requests are then balanced, held and retried
	// individually. This Route matches every host and path and is not in Table.Routes.
	HTTP *Route
}

// Listen is a listening address.
type Listen struct {
	Protocol string // tcp, udp
	Addr     netip.AddrPort
}

// Conflicts reports whether l and m cannot both be bound on one node.
func (l Listen) Conflicts(m Listen) bool {
	a, b := l.Addr.Addr(), m.Addr.Addr()
	any := !a.IsValid() || !b.IsValid() || a.IsUnspecified() || b.IsUnspecified()
	return l.Protocol == m.Protocol && l.Addr.Port() == m.Addr.Port() && (any || a.Unmap() == b.Unmap())
}

// Port returns the published port at l, or nil.
func (t *Table) Port(l Listen) *Port { return t.ports[l] }

// Publisher returns the backend whose published port conflicts with l, or nil.
func (t *Table) Publisher(l Listen) *Backend {
	for _, p := range t.Ports {
		if p.Listen.Conflicts(l) {
			return p.Backend
		}
	}
	return nil
}

func (l Listen) String() string { return l.Protocol + " " + l.Addr.String() }

// Phase is a replica's state as the gateway sees it. It only moves forward, except between Ready
// and Waiting.
type Phase int

// Phases.
const (
	Waiting  Phase = iota // not ready yet, or no longer ready
	Ready                 // gets traffic
	Draining              // asked to stop; gets no new traffic
	Ended                 // its processes are gone
)

// Replica is what the table knows of a replica.
type Replica struct {
	ID      string
	App     string
	Service string
	Release int
	Phase   Phase
	Closed  bool // gets no new owned sessions
	// KeepsClients is as in holdfast.Spec. KeepsFlows is set while such a replica is draining, until it is about to get its stop signal.
	KeepsClients, KeepsFlows bool
	Files                    *Files // set for a static replica on this gateway's node
}

// Files describes where a static replica's files are and how they are served.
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
