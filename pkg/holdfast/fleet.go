package holdfast

import (
	"cmp"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Fleet makes each replica of a service a game server that is allocated to one match at a time.
type Fleet struct {
	Size   FleetSize         `json:"size"`
	SDK    string            `json:"sdk,omitempty"`    // AgonesSDK, or "" for a server that is occupied by its traffic
	Labels map[string]string `json:"labels,omitempty"` // for AllocationRequest.Labels
	// Capacity is the number of clients that one server takes, or 0 if unknown. See ClientsCounter.
	Capacity int64 `json:"capacity,omitempty"`
	// Counters and Lists are the initial values of what a server changes through the SDK. A list's Count is 0.
	Counters map[string]Counter `json:"counters,omitempty"`
	Lists    map[string]Counter `json:"lists,omitempty"`
	// An allocated server is released if no client arrives within JoinTimeout, or if all have been gone for IdleTimeout. A server
	// with an SDK is replaced if it sends no health ping for HealthTimeout. Zero turns each off.
	JoinTimeout   Duration `json:"joinTimeout,omitempty"`
	IdleTimeout   Duration `json:"idleTimeout,omitempty"`
	HealthTimeout Duration `json:"healthTimeout,omitempty"`
}

// FleetSize bounds the number of servers. Changing it makes no new release.
type FleetSize struct {
	Buffer int `json:"buffer"` // servers kept ready for allocation
	Min    int `json:"min"`    // servers in total
	Max    int `json:"max"`
}

// Spare returns how many servers must be available for allocation, besides the allocated and the reserved ones. wanted is the
// number that pending requests need.
func (s FleetSize) Spare(allocated, reserved, wanted int) int {
	busy := allocated + reserved
	return max(0, min(max(max(s.Buffer-reserved, 0)+wanted, s.Min-busy), s.Max-busy))
}

const (
	// AgonesSDK is the value of Fleet.SDK for servers that use the SDK of Agones, https://agones.dev.
	AgonesSDK = "agones"
	// SDKLabelPrefix starts the keys of the labels and annotations that a server sets through the SDK.
	SDKLabelPrefix = "agones.dev/sdk-"
	// ClientsCounter names the counter of a server's clients at the gateways. Its capacity is Fleet.Capacity.
	ClientsCounter = "clients"
	// MaxGameLabels is how many labels a fleet may declare, and how many a server may set.
	MaxGameLabels = 64
	// MaxGameCounters is how many counters and lists a fleet may have together.
	MaxGameCounters = 32
	// MaxListCapacity is the largest capacity of a list, as in Agones.
	MaxListCapacity = 1000
	// PublicAddressLabel is the node label that holds the address or host name at which players reach the node.
	PublicAddressLabel = "public-address"
)

var gameName = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?$`)

const gameNameRule = "use up to 63 letters, digits, and . _ - between them"

// GameLabelProblem returns what is wrong with a label of a game server, or "".
func GameLabelProblem(key, value string) string {
	switch {
	case !gameName.MatchString(key):
		return "is not a valid name: " + gameNameRule
	case value != "" && !gameName.MatchString(value):
		return "has an invalid value: " + gameNameRule
	}
	return ""
}

// Counter is the use of something that a game server has a limited amount of, such as seats or rooms.
type Counter struct {
	Count    int64 `json:"count"`
	Capacity int64 `json:"capacity"`
}

// Counter returns the initial value of the counter or list with the given name. It reports false if there is none.
func (f *Fleet) Counter(name string) (Counter, bool) {
	if name == ClientsCounter {
		return Counter{Capacity: f.Capacity}, f.Capacity > 0
	}
	if c, ok := f.Counters[name]; ok {
		return c, true
	}
	c, ok := f.Lists[name]
	return c, ok
}

// GameState is the state that a game server has last requested through the SDK. It is "" until the first request.
type GameState string

// Game states, named as in Agones.
const (
	GameReady     GameState = "Ready"
	GameReserved  GameState = "Reserved" // neither allocated nor stopped, and counted as part of the buffer
	GameAllocated GameState = "Allocated"
	GameShutdown  GameState = "Shutdown"
)

// GameStatus is what a game server has reported through the SDK. Labels and Counters lag by up to a second.
type GameStatus struct {
	State    GameState          `json:"state,omitempty"`
	Reuses   int                `json:"reuses,omitempty"` // times it has ended an allocation by becoming ready again
	Labels   map[string]string  `json:"labels,omitempty"`
	Counters map[string]Counter `json:"counters,omitempty"` // includes the lengths of lists
}

// ServerID returns the identity of r as a game server. A replica that resumes a match has that of its predecessor.
func (r *Replica) ServerID() string { return cmp.Or(r.Resumes, r.ID) }

// OfSlot returns the route to the server in slot, if r is the route of a fleet. That server sees neither r's path nor its slot.
func (r *Route) OfSlot(slot int) *Route {
	own := *r
	own.PathPrefix, own.Strip = path.Join("/", r.PathPrefix, strconv.Itoa(slot)), true
	return &own
}

// AllocationRequest asks for a server of one of an app's fleets, or for room on one.
type AllocationRequest struct {
	Service string            `json:"service,omitempty" doc:"The fleet; default: any that matches"`
	Labels  map[string]string `json:"labels,omitempty" doc:"Labels that the fleet declares or the server has set"`
	Counter string            `json:"counter,omitempty" doc:"Share a server that has room in this counter or list, or in clients; default: a whole server"`
	Amount  int64             `json:"amount,omitempty" doc:"How much room"`

	Annotations map[string]string `json:"annotations,omitempty" doc:"Passed to a server that uses the SDK"`
	Wait        *Duration         `json:"wait,omitempty" doc:"How long to wait for a server; default: 30s"`
}

// Timeout returns how long the request waits for a server.
func (r *AllocationRequest) Timeout() time.Duration {
	if r.Wait == nil {
		return 30 * time.Second
	}
	return r.Wait.Std()
}

// AllocationState is the state of an Allocation.
type AllocationState string

// Allocation states. A pending allocation becomes active and then released, or is refused. A refused one may be requested again.
const (
	AllocationPending  AllocationState = "pending"
	AllocationActive   AllocationState = "active"
	AllocationReleased AllocationState = "released"
	AllocationRefused  AllocationState = "refused"
)

// AutomaticAllocation starts the IDs of the allocations that nobody requested. They hold a server that is shared, that has
// allocated itself, or that clients have joined directly.
const AutomaticAllocation = "auto-"

// Allocation is a request for a game server, and its outcome. The API creates it, and the leader decides on it. Since and Deadline
// are by the leader's clock.
type Allocation struct {
	App       string            `json:"app"`
	ID        string            `json:"id"` // chosen by the caller; unique in the app
	Service   string            `json:"service"`
	Request   AllocationRequest `json:"request"`
	Requested time.Time         `json:"requested"`

	State  AllocationState `json:"state"`
	Since  time.Time       `json:"since,omitzero"`   // when it entered State; zero while pending
	Reason string          `json:"reason,omitempty"` // why it was released or refused
	// Deadline is when it is refused if it is still pending, or released if its server still has no clients. Zero means never.
	Deadline time.Time `json:"deadline,omitzero"`

	// The server. If a replica resumes the match, the allocation that holds the server changes to it.
	Slot    int    `json:"slot,omitempty"`
	Release int    `json:"release,omitempty"`
	Replica string `json:"replica,omitempty"`
	Reuses  int    `json:"reuses,omitempty"` // its GameStatus.Reuses at the time
	Joined  bool   `json:"joined,omitempty"` // a client has arrived
	Shared  bool   `json:"shared,omitempty"` // other allocations may have room on it

	// Shares is the ID of the allocation that holds the server, if this one has only room on it. Expects is the value that the
	// counter has once its players have arrived, and is 0 from then on. Until then, later requests count them as present.
	Shares  string `json:"shares,omitempty"`
	Expects int64  `json:"expects,omitempty"`
}

// Holds reports whether a keeps its server allocated. At most one allocation holds a slot.
func (a *Allocation) Holds() bool { return a.State == AllocationActive && a.Shares == "" }

// Automatic reports whether the leader created a. See AutomaticAllocation.
func (a *Allocation) Automatic() bool { return strings.HasPrefix(a.ID, AutomaticAllocation) }
