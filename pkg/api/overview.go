package api

import (
	"context"
	"iter"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Overview is one message of Client.WatchOverview: a summary of the cluster without any setting that could hold a secret. It
// refers to nodes by name.
type Overview struct {
	Time       time.Time        `json:"time"`
	Caller     CallerView       `json:"caller"`
	Node       string           `json:"node" doc:"The node that responds"`
	Kubernetes bool             `json:"kubernetes,omitempty"`
	Stale      *Stale           `json:"stale,omitempty" doc:"Set while the responding node has no quorum"`
	Alerts     []holdfast.Alert `json:"alerts"`
	Nodes      []NodeSummary    `json:"nodes"`
	Volumes    []VolumeSummary  `json:"volumes" doc:"Named volumes, without those of replicated databases"`
	Services   []ServiceSummary `json:"services" doc:"Services that changed since the previous message; all in the first"`
	Removed    []string         `json:"removed,omitempty" doc:"Services removed since the previous message, as app/service"`
}

// NodeSummary is a node of an Overview. On Kubernetes it is either a member's pod, or a machine that runs replicas. Only the name
// of such a machine is known.
type NodeSummary struct {
	Name     string            `json:"name"`
	ID       string            `json:"id,omitempty"`
	Address  string            `json:"address,omitempty"`
	Version  string            `json:"version,omitempty"`
	Role     holdfast.Role     `json:"role,omitempty"`
	Leader   bool              `json:"leader,omitempty"`
	Liveness holdfast.Liveness `json:"liveness,omitempty"`
	Drained  bool              `json:"drained,omitempty"`
	Degraded string            `json:"degraded,omitempty" doc:"Why the node is degraded"`
	CPUs     float64           `json:"cpus,omitempty"`
	MemBytes int64             `json:"memBytes,omitempty"`
}

// ServiceSummary is a service of an Overview. ServiceView describes the fields that both have.
type ServiceSummary struct {
	App        string               `json:"app"`
	Name       string               `json:"name"`
	Kind       holdfast.Kind        `json:"kind"`
	KindReason string               `json:"kindReason,omitempty"`
	Mode       holdfast.Mode        `json:"mode"`
	Image      string               `json:"image"`
	Release    int                  `json:"release"`
	Desired    int                  `json:"desired"`
	Ready      int                  `json:"ready"`
	Updated    int                  `json:"updated"`
	Finished   int                  `json:"finished,omitempty"`
	Stopped    bool                 `json:"stopped,omitempty"`
	Paused     bool                 `json:"paused,omitempty"`
	Routed     bool                 `json:"routed,omitempty" doc:"Whether it has an HTTP route"`
	Autoscaler string               `json:"autoscaler,omitempty" enum:"active,overridden"`
	Waiting    string               `json:"waiting,omitempty" doc:"Why it has not reached its desired state"`
	Rollout    holdfast.Rollout     `json:"rollout"`
	Sessions   holdfast.SessionMode `json:"sessions,omitempty"`
	Database   *DatabaseSummary     `json:"database,omitempty"`
	Fleet      *FleetView           `json:"fleet,omitempty"`
	Replicas   []ReplicaSummary     `json:"replicas" doc:"Those that have not exited, and failed ones that have no replacement yet"`
}

// ReplicaSummary is a replica of a ServiceSummary.
type ReplicaSummary struct {
	ID        string         `json:"id"`
	Node      string         `json:"node" doc:"Empty until Kubernetes schedules its pod"`
	Release   int            `json:"release"`
	State     holdfast.State `json:"state"`
	Ready     bool           `json:"ready,omitempty"`
	Unhealthy bool           `json:"unhealthy,omitempty"`
	Reason    string         `json:"reason,omitempty"`
	Restarts  int            `json:"restarts,omitempty"`
	Clients   int            `json:"clients,omitempty"`
	Allocated bool           `json:"allocated,omitempty" doc:"A match holds this game server"`
}

// DatabaseSummary is the replication state of a ServiceSummary.
type DatabaseSummary struct {
	Engine    holdfast.DatabaseEngine `json:"engine"`
	Version   string                  `json:"version,omitempty"`
	Writable  bool                    `json:"writable"`
	Protected bool                    `json:"protected" doc:"Each commit is on two nodes, and a failover would succeed now"`
	Reason    string                  `json:"reason,omitempty" doc:"Why it is not writable, or why a failover would not succeed"`
	Members   []MemberSummary         `json:"members"`
	Backup    *holdfast.BackupStatus  `json:"backup,omitempty" doc:"Omitted if it has no backup schedule"`
}

// MemberSummary is one copy of a replicated database.
type MemberSummary struct {
	Node     string               `json:"node"`
	State    holdfast.MemberState `json:"state,omitempty" doc:"Omitted if it is not running"`
	Primary  bool                 `json:"primary,omitempty" doc:"Clients are routed to it"`
	Sync     bool                 `json:"sync,omitempty" doc:"It is a synchronous standby"`
	LagBytes *int64               `json:"lagBytes,omitempty" doc:"Omitted unless it is connected to the primary"`
}

// VolumeSummary says where a volume's data and its scheduled copies are.
type VolumeSummary struct {
	Name    string       `json:"name"`
	Node    string       `json:"node,omitempty" doc:"Omitted on Kubernetes"`
	Missing bool         `json:"missing,omitempty"`
	Copies  []VolumeCopy `json:"copies,omitempty"`

	Replication *VolumeReplication `json:"replication,omitempty"`
}

// VolumeCopy is the newest snapshot of a volume on another node.
type VolumeCopy struct {
	Node  string    `json:"node"`
	Taken time.Time `json:"taken"`
}

// NodeImpact predicts what the failure of one node would cost.
type NodeImpact struct {
	LosesQuorum bool            `json:"losesQuorum"`
	Services    []ServiceImpact `json:"services" doc:"Only the affected ones"`
}

// ServiceImpact is a service's part of a NodeImpact.
type ServiceImpact struct {
	App     string       `json:"app"`
	Service string       `json:"service"`
	Down    FaultOutcome `json:"down" doc:"If the node returns with its disk"`
	Lost    FaultOutcome `json:"lost" doc:"If it never returns"`
}

// SampleInterval is the time between two Samples.
const SampleInterval = 10 * time.Second

// Sample is a service's load on all nodes during the SampleInterval that ends at Time.
type Sample struct {
	Time     time.Time `json:"time"`
	Requests float64   `json:"requests" doc:"HTTP responses per second"`
	Errors   float64   `json:"errors" doc:"Responses with status 5xx per second"`
	P50      float64   `json:"p50,omitempty" doc:"Median latency in seconds; omitted without requests"`
	P99      float64   `json:"p99,omitempty" doc:"99th percentile of the latency in seconds"`
	Cores    float64   `json:"cores" doc:"CPU use of all replicas; 0 on Kubernetes"`
	Memory   float64   `json:"memory" doc:"Bytes used by all replicas; 0 on Kubernetes"`
	Ready    int       `json:"ready" doc:"Ready replicas"`
}

// ReleaseDiff is a release, and how it differs from the retained release before it.
type ReleaseDiff struct {
	Number  int            `json:"number"`
	Created time.Time      `json:"created"`
	Note    string         `json:"note,omitempty"`
	Outcome holdfast.Phase `json:"outcome,omitempty"`
	Base    int            `json:"base,omitempty" doc:"The release that it is compared with; omitted for the oldest"`
	Fields  []FieldDiff    `json:"fields,omitempty"`
}

// FieldDiff is a changed field of a Spec. A value that could hold a secret reads "(hidden)", for every role.
type FieldDiff struct {
	Path string `json:"path" doc:"Such as process.env.VERSION"`
	From string `json:"from,omitempty" doc:"Omitted if the field was added"`
	To   string `json:"to,omitempty" doc:"Omitted if the field was removed"`
}

// WatchOverview yields the cluster's state, and then its changes: at least one message per second, and at most five.
func (c *Client) WatchOverview(ctx context.Context) iter.Seq2[Overview, error] {
	return stream[Overview](ctx, c, call{method: http.MethodGet, path: apiPath("overview")})
}

// NodeImpact predicts the failure of the node with this name, or returns ErrNotFound.
func (c *Client) NodeImpact(ctx context.Context, node string) (NodeImpact, error) {
	return get[NodeImpact](ctx, c, call{method: http.MethodGet, path: apiPath("nodes", node, "impact")})
}

// Samples returns a service's load in the last hour, oldest first. It returns ErrUnavailable on a worker.
func (c *Client) Samples(ctx context.Context, app, service string) ([]Sample, error) {
	return get[[]Sample](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "services", service, "samples")})
}

// ReleaseDiffs lists what each release of a service changed, newest first.
func (c *Client) ReleaseDiffs(ctx context.Context, app, service string) ([]ReleaseDiff, error) {
	return get[[]ReleaseDiff](ctx, c, call{method: http.MethodGet, path: apiPath("apps", app, "services", service, "diffs")})
}

// RoundTrip sends any request to the agent with the client's credentials, for use in a proxy. The URL's scheme must be http, and
// its host is ignored.
func (c *Client) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.http.Transport.RoundTrip(r)
	if err != nil {
		return nil, transportError(err)
	}
	return resp, nil
}
