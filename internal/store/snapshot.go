package store

import (
	"iter"
	"slices"
	"strconv"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Snapshot is the whole state at one revision. It never changes; tables share structure, so taking one is cheap.
type Snapshot struct {
	Revision int64

	Apps            Table[holdfast.App]            // key: name
	Services        Table[holdfast.Service]        // key: app/service
	Releases        Table[holdfast.Release]        // key: app/service/%08d number
	Replicas        Table[holdfast.Replica]        // key: id
	Statuses        Table[holdfast.Status]         // key: replica id
	Drains          Table[holdfast.Drain]          // key: replica id/node id
	Occupancies     Table[holdfast.Occupancy]      // key: node id
	Allocations     Table[holdfast.Allocation]     // key: app/id
	Nodes           Table[holdfast.Node]           // key: id
	NodeStatuses    Table[holdfast.NodeStatus]     // key: node id; see Snapshot.NodeStatus
	LivenessReports Table[holdfast.LivenessReport] // key: node id of the member
	Files           Table[holdfast.File]           // key: app/name/number; see File
	Events          Table[holdfast.Event]          // key: id; the latest few thousand
	Sealed          Table[holdfast.Sealed]         // key: name of the sealing key/name
	Tokens          Table[holdfast.Token]          // key: id
	Principals      Table[holdfast.Principal]      // key: node/id or user/name
	Audit           Table[holdfast.AuditEntry]     // key: id; the latest entries of recent months

	Keyspaces      Table[holdfast.Keyspace]      // key: app/service
	Incarnations   Table[holdfast.Incarnations]  // key: app/service
	Owners         Table[holdfast.VolumeOwner]   // key: name of the volume
	VolumeBindings Table[holdfast.VolumeBinding] // key: name of the volume; with "/node id" if PerNode
	Backups        Table[holdfast.Backup]        // key: name of the volume/node id
	Moves          Table[holdfast.Move]          // key: id
	Databases      Table[holdfast.Database]      // key: app/name of the volume
	Health         Table[holdfast.NodeHealth]    // key: node id; a node that never had a problem has none
	Secrets        Table[holdfast.Secret]        // key: SecretKey; empty on workers
	Webhooks       Table[holdfast.Webhook]       // key: name; empty on workers

	ReplicatedVolumes Table[holdfast.ReplicatedVolume] // key: name of the volume/id; see Snapshot.ReplicatedVolume
	VolumeCopies      Table[holdfast.VolumeCopy]       // key: name of the volume/id/node id

	leaders Table[leader] // key: election name
	marks   Table[mark]   // key: name

	ingress   Table[holdfast.Ingress]
	rotations Table[holdfast.Rotation]

	last  *delta    // changes since the previous snapshot
	tried *Snapshot // the snapshot that Try derived this one from
}

// Ingress returns the cluster's ingress settings. It never returns nil.
func (s *Snapshot) Ingress() *holdfast.Ingress {
	if in, ok := s.ingress.Get(ingressKey); ok {
		return in
	}
	return &holdfast.Ingress{}
}

// Rotation returns the CA rotation that is in progress, or nil.
func (s *Snapshot) Rotation() *holdfast.Rotation {
	r, _ := s.rotations.Get(rotationKey)
	return r
}

// Table is an immutable ordered map from key to *T. Callers must not change what it returns.
type Table[T any] interface {
	Get(key string) (*T, bool)
	Len() int
	// All yields the entries whose key starts with prefix, in key order.
	All(prefix string) iter.Seq2[string, *T]
}

// NewSnapshot returns a snapshot of the given records, each a pointer that Tx.Put accepts. It
// serves tests and planning on hypothetical state.
func NewSnapshot(revision int64, records ...any) *Snapshot {
	st := newState()
	for i, record := range records {
		kind, key := keyOf(record)
		if kind == fileKind {
			key += strconv.Itoa(i)
		}
		st.edit(kind).Set(key, cell{record, revision})
	}
	st.revision = revision
	return st.snapshot()
}

// NodeStatus returns the cluster's view of a node, or a default if there is no record yet. Callers
// must not modify it.
func (s *Snapshot) NodeStatus(node string) *holdfast.NodeStatus {
	if st, ok := s.NodeStatuses.Get(node); ok {
		return st
	}
	return &holdfast.NodeStatus{Node: node}
}

// NeedsEncryption reports whether any app has an encrypted network.
func (s *Snapshot) NeedsEncryption() bool {
	for _, app := range s.Apps.All("") {
		for _, n := range app.Networks {
			if n.Encrypted {
				return true
			}
		}
	}
	return false
}

// Removed reports whether an operator has removed node from the cluster.
func (s *Snapshot) Removed(node string) bool {
	a, ok := s.Principals.Get("node/" + node)
	return ok && !a.Removed.IsZero()
}

// Partitioned reports whether either of two working nodes cannot reach the other.
func (s *Snapshot) Partitioned(a, b string) bool {
	x, y := s.NodeStatus(a), s.NodeStatus(b)
	return x.CannotReach(y) || y.CannotReach(x)
}

// NodesRevision returns the revision of the last change to any node's Principal or NodeStatus.
func (s *Snapshot) NodesRevision() (last int64) {
	for key := range s.Principals.All("node/") {
		last = max(last, revisionOf(s, principalKind, key), revisionOf(s, nodeStatusKind, key[len("node/"):]))
	}
	return last
}

// OnKubernetes reports whether the cluster runs its replicas as pods.
func (s *Snapshot) OnKubernetes() bool {
	for _, n := range s.Nodes.All("") {
		return n.Pod
	}
	return false
}

// Host returns a node that replicas and volumes can be assigned to: one of Nodes, or a virtual node.
func (s *Snapshot) Host(id string) (*holdfast.Node, bool) {
	if holdfast.IsVirtual(id) {
		return &holdfast.Node{ID: id, Name: id}, true
	}
	return s.Nodes.Get(id)
}

// Hosts yields the nodes that can run replicas, by ID: Nodes or, on Kubernetes, the virtual nodes.
func (s *Snapshot) Hosts() iter.Seq2[string, *holdfast.Node] {
	if !s.OnKubernetes() {
		return s.Nodes.All("")
	}
	return func(yield func(string, *holdfast.Node) bool) {
		for _, id := range holdfast.VirtualNodes {
			if n, _ := s.Host(id); !yield(id, n) {
				return
			}
		}
	}
}

// Drained reports whether every gateway has confirmed that nothing is in flight to the replica. It
// ignores the gateways of removed nodes, and those of dead nodes unless the replica waits for their clients.
func (s *Snapshot) Drained(replica string) bool {
	r, known := s.Replicas.Get(replica)
	for id, node := range s.Nodes.All("") {
		if !node.Gateway || s.Removed(id) {
			continue
		}
		if s.NodeStatus(id).Dead() {
			if o, ok := s.Occupancies.Get(id); ok && o.Clients[replica] > 0 && known && !r.DrainUntil.IsZero() {
				return false
			}
			continue
		}
		if d, ok := s.Drains.Get(DrainKey(replica, id)); !ok || d.InFlight > 0 {
			return false
		}
	}
	return true
}

// Clients returns how many TCP and UDP clients a replica has. It includes the last counts of nodes that died minutes ago at most.
func (s *Snapshot) Clients(replica string) (n int) {
	for node, o := range s.Occupancies.All("") {
		if clients := o.Clients[replica]; clients > 0 && !s.Removed(node) {
			n += min(clients, 1<<20) // so that a false report cannot overflow the sum
		}
	}
	return n
}

// Holders returns the allocations that hold the servers of an app's fleets, by replica ID.
func (s *Snapshot) Holders(app string) map[string]*holdfast.Allocation {
	holders := map[string]*holdfast.Allocation{}
	for _, a := range s.Allocations.All(app + "/") {
		if a.Holds() {
			holders[a.Replica] = a
		}
	}
	return holders
}

// MemberNodeName returns NodeName for a member of db. On Kubernetes it is the node of the member's pod, if that has one.
func (s *Snapshot) MemberNodeName(db *holdfast.Database, node string) string {
	for id, r := range s.Replicas.All(db.App + "-" + db.Service + "-") {
		if st, ok := s.Statuses.Get(id); ok && r.App == db.App && r.Service == db.Service && r.Node == node && !st.State.Ended() && st.Pod.Node != "" {
			return st.Pod.Node
		}
	}
	return s.NodeName(node)
}

// NodeName returns the name of a node, or its ID when there is no record of it.
func (s *Snapshot) NodeName(id string) string {
	if n, ok := s.Nodes.Get(id); ok {
		return n.Name
	}
	return id
}

// PublicAddress returns the address or host name at which players reach n.
func (s *Snapshot) PublicAddress(n *holdfast.Node) string {
	if address := s.NodeStatus(n.ID).Label(n, holdfast.PublicAddressLabel); address != "" {
		return address
	}
	if !n.Address.IsValid() {
		return "127.0.0.1"
	}
	return n.Address.String()
}

// sessionHosts is the maximum number of nodes that store session data.
const sessionHosts = 3

// ReleaseOf returns the desired release of svc.
func (s *Snapshot) ReleaseOf(svc *holdfast.Service) (*holdfast.Release, bool) {
	return s.Releases.Get(ReleaseKey(svc.App, svc.Name, svc.Release))
}

// ReleaseOfReplica returns the release that r runs.
func (s *Snapshot) ReleaseOfReplica(r *holdfast.Replica) (*holdfast.Release, bool) {
	return s.Releases.Get(ReleaseKey(r.App, r.Service, r.Release))
}

// SessionsOf returns the session settings of the desired release of the service at key, or nil.
func (s *Snapshot) SessionsOf(key string) *holdfast.Sessions {
	svc, ok := s.Services.Get(key)
	if !ok {
		return nil
	}
	rel, ok := s.ReleaseOf(svc)
	if !ok {
		return nil
	}
	return rel.Spec.Sessions
}

// Stored reports whether the session store holds the keyspace of the service at key. It does unless
// the service stores its sessions elsewhere.
func (s *Snapshot) Stored(key string) bool {
	sessions := s.SessionsOf(key)
	return sessions == nil || sessions.InStore()
}

// SessionHosts returns the sorted IDs of the nodes that store session data: the first sessionHosts
// members.
func (s *Snapshot) SessionHosts() []string {
	var members, all []string
	for id := range s.Nodes.All("") {
		all = append(all, id)
		if s.NodeStatus(id).Role == holdfast.RoleMember {
			members = append(members, id)
		}
	}
	if len(members) == 0 {
		members = all // a standalone node has no role
	}
	return members[:min(len(members), sessionHosts)]
}

// BindingOn returns the binding that applies to volume on node. It prefers a binding to that node,
// then the cluster-wide binding to another node, then the zero value.
func (s *Snapshot) BindingOn(volume, node string) holdfast.VolumeBinding {
	var home holdfast.VolumeBinding
	if h, ok := s.VolumeBindings.Get(volume); ok {
		home = *h
	}
	if h, ok := s.VolumeBindings.Get(perNodeBindingKey(volume, node)); ok && home.Node != node {
		home = *h
	}
	return home
}

// ReplicatedVolume returns the replication state of a volume, or nil if it has none that is not Removed.
func (s *Snapshot) ReplicatedVolume(volume string) *holdfast.ReplicatedVolume {
	for _, rv := range s.ReplicatedVolumes.All(volume + "/") {
		if !rv.Removed {
			return rv
		}
	}
	return nil
}

// IsReplicated reports whether services use a volume's replicated copies, and not a local directory.
func (s *Snapshot) IsReplicated(volume string) bool {
	h, ok := s.VolumeBindings.Get(volume)
	return ok && h.Replicated
}

// CopyOn returns a node's last report on its copy of rv, or the zero value.
func (s *Snapshot) CopyOn(rv *holdfast.ReplicatedVolume, node string) holdfast.VolumeCopy {
	if c, ok := s.VolumeCopies.Get(rv.Volume + "/" + rv.ID + "/" + node); ok {
		return *c
	}
	return holdfast.VolumeCopy{}
}

// MoveOf returns the active move of a volume, or nil.
func (s *Snapshot) MoveOf(volume string) *holdfast.Move {
	for _, m := range s.Moves.All("") {
		if m.Active() && slices.Contains(m.Volumes, volume) {
			return m
		}
	}
	return nil
}

// DatabaseOf returns the database that a service runs, or nil.
func (s *Snapshot) DatabaseOf(app, service string) *holdfast.Database {
	for _, db := range s.Databases.All(app + "/") {
		if db.Service == service {
			return db
		}
	}
	return nil
}

// HasCopy reports whether a node of the cluster still has, or is about to create, a copy of db.
func (s *Snapshot) HasCopy(db *holdfast.Database) bool {
	return db.SystemID == "" || slices.ContainsFunc(db.Members, func(m holdfast.DatabaseMember) bool {
		return !s.Removed(m.Node) && s.BindingOn(db.Volume, m.Node).Node == m.Node
	})
}

// DatabaseIn returns the database whose data is in the named volume, or nil. It ignores one that has no copy left.
func (s *Snapshot) DatabaseIn(volume string) *holdfast.Database {
	for _, db := range s.Databases.All("") {
		if db.Volume == volume && s.HasCopy(db) {
			return db
		}
	}
	return nil
}
