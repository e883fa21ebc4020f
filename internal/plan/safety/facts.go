package safety

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/imagecopy"
	"github.com/holdfast/holdfast/internal/plan/liveness"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// facts are the inputs to the predictions for one service.
type facts struct {
	spec     *holdfast.Spec
	down     string          // see api.SafetyReport.Down
	ready    int             // replicas
	runsOn   map[string]bool // nodes with a ready replica
	machines map[string]bool // the same, but Kubernetes' nodes instead of virtual ones
	start    time.Duration   // median time from creation to ready; 0: unknown
	lease    time.Duration   // the longest of the nodes in runsOn
	udp      bool            // it publishes a UDP port
	fenced   bool            // a replica is killed when its node's lease expires
	pinned   bool            // no other node can take a replica over
	noRoom   bool            // a replica of the failing node fits on no other
	noImage  *imagecopy.Gap  // an image that the other nodes lack; nil if they have all

	volumes  []string           // its local named volumes
	onlyCopy []string           // local data that no other node has
	copies   []*holdfast.Backup // the newest backup of each remaining local volume
	missing  []missingVolume
	intact   int // ready replicas that lack no volume

	replicates   bool         // the app asks to replicate one of its volumes
	needsStandby bool         // writes to one of its volumes wait for a second node
	replication  *replication // nil unless all its local data is replicated

	standbys     int    // of a replicated database, that have its commits
	failoverRisk string // see holdfast.Database.Risk

	nodes                int // that are not dead
	members, deadMembers int
	partition            string // the names of two live members that do not reach each other, or ""
	voters               int    // live members that all reach each other
	nonVoter             bool   // the failing node is known not to count for quorum

	sessionHosts     int // nodes that store its sessions; 0: it has none in the session store
	sessionsInMemory bool
}

// missingVolume is a volume that a replica's node reports missing.
type missingVolume struct{ what, remedy string }

func gather(snap *store.Snapshot, svc *holdfast.Service, spec *holdfast.Spec, nonVoter bool) *facts {
	f := &facts{spec: spec, nonVoter: nonVoter, runsOn: map[string]bool{}, machines: map[string]bool{}, lease: liveness.DefaultLease}
	f.udp = slices.ContainsFunc(spec.Ports, func(p holdfast.Port) bool { return p.Protocol == "udp" })
	f.gatherNodes(snap)
	f.gatherReplicas(snap, svc)
	f.gatherData(snap, svc)
	f.gatherMissing(snap, svc)
	f.gatherDatabase(snap, svc)
	keyspace := store.ServiceKey(svc.App, cmp.Or(spec.Sessions.GuestOf(), svc.Name))
	if space, ok := snap.Keyspaces.Get(keyspace); ok && spec.Sessions.InStore() {
		f.sessionHosts, f.sessionsInMemory = len(snap.SessionHosts()), space.InMemory
		if voters := snap.SessionVoters(keyspace); len(voters) > 0 { // else nothing is stored yet
			f.sessionHosts = len(voters)
		}
	}
	return f
}

func (f *facts) gatherNodes(snap *store.Snapshot) {
	eligible := 0
	for id, n := range snap.Nodes.All("") {
		st := snap.NodeStatus(id)
		if !st.Dead() {
			f.nodes++
		}
		if c := (place.Node{Node: n, Status: st}); c.Eligible(f.spec) && !st.IsDegraded() {
			eligible++
		}
		if st.Role != holdfast.RoleWorker {
			if f.members++; st.Dead() {
				f.deadMembers++
			}
		}
	}
	f.pinned = eligible < 2
	f.voters, f.partition = connectedMembers(snap, "")
}

// connectedMembers counts live members, other than the given one, that all reach each other. With several broken paths it may find
// too few. partition names the ends of one, if there is any.
func connectedMembers(snap *store.Snapshot, without string) (count int, partition string) {
	var group []string
	for id, n := range snap.Nodes.All("") {
		if st := snap.NodeStatus(id); id == without || st.Role == holdfast.RoleWorker || st.Dead() {
			continue
		}
		if cut := slices.IndexFunc(group, func(other string) bool { return snap.Partitioned(other, id) }); cut >= 0 {
			partition = snap.NodeName(group[cut]) + " and " + n.Name
		} else {
			group = append(group, id)
		}
	}
	return len(group), partition
}

func (f *facts) gatherReplicas(snap *store.Snapshot, svc *holdfast.Service) {
	var starts []time.Duration
	for id, r := range snap.Replicas.All(svc.App + "-" + svc.Name + "-") {
		st, reported := snap.Statuses.Get(id)
		n, there := snap.Host(r.Node)
		if r.App != svc.App || r.Service != svc.Name || r.Desired != holdfast.Run || !reported || !st.Ready || !there || snap.NodeStatus(r.Node).Dead() {
			continue
		}
		f.runsOn[r.Node], f.machines[cmp.Or(st.Pod.Node, r.Node)], f.lease = true, true, max(f.lease, n.Lease.Std())
		f.fenced, f.pinned = f.fenced || r.Fenced(f.spec) && !holdfast.IsVirtual(r.Node), f.pinned || r.Pinned
		starts = append(starts, st.ReadyAt.Sub(r.Created))
	}
	slices.Sort(starts)
	switch f.ready = len(starts); {
	case f.ready > 0:
		f.start = starts[f.ready/2]
	case svc.Stopped:
		f.down = "it is stopped"
	case f.spec.Scale == nil && f.spec.Fleet == nil || svc.DesiredReplicas(f.spec) > 0: // else the next request starts it
		f.down = cmp.Or(svc.Backoff.Reason, "no replica is ready")
	}
}

func (f *facts) gatherData(snap *store.Snapshot, svc *holdfast.Service) {
	var volumes map[string]holdfast.Volume
	if app, ok := snap.Apps.Get(svc.App); ok {
		volumes = app.Volumes
	}
	local := f.spec.LocalData(volumes)
	f.volumes, f.replication = local.Volumes, replicationOf(snap, svc, f.spec)
	f.pinned = f.pinned || f.spec.Mode != holdfast.Global && local.OnOneNode(svc)
	for _, volume := range local.Volumes {
		if f.gatherVolume(snap, volumes, volume) {
			continue
		}
		if b := plan.NewestCopy(snap, volume); b != nil {
			f.copies = append(f.copies, b)
		} else {
			f.onlyCopy = append(f.onlyCopy, volume)
		}
	}
	for _, p := range local.Paths {
		if p.Writable {
			f.onlyCopy = append(f.onlyCopy, p.Path)
		}
	}
	f.onlyCopy = append(f.onlyCopy, local.Anonymous...)
}

// gatherMissing checks the replicas with desired state Run, or all replicas if the service is down.
func (f *facts) gatherMissing(snap *store.Snapshot, svc *holdfast.Service) {
	for id, r := range snap.Replicas.All(svc.App + "-" + svc.Name + "-") {
		if r.App != svc.App || r.Service != svc.Name || r.Desired != holdfast.Run && f.ready > 0 {
			continue
		}
		homes := plan.MissingVolumes(snap, r)
		if st, ok := snap.Statuses.Get(id); ok && st.Ready && f.runsOn[r.Node] && len(homes) == 0 {
			f.intact++
		}
		for _, h := range homes {
			m := missingVolume{"volume " + h.Volume + ", which is missing on node " + snap.NodeName(h.Node), h.Remedy()}
			if !slices.Contains(f.missing, m) {
				f.missing = append(f.missing, m)
			}
		}
	}
}

func (f *facts) sticky() bool {
	return f.spec.Sessions != nil && f.spec.Sessions.Mode == holdfast.StickySessions
}

// interchangeable reports whether a replica's clients can use another one.
func (f *facts) interchangeable() bool {
	return f.spec.Kind != holdfast.Stateful && f.spec.Fleet == nil
}

// spareMember reports whether the cluster keeps its quorum without the failing node.
func (f *facts) spareMember() bool { return f.nonVoter || f.voters-1 > f.members/2 }

// quorumRemedy returns the advice for a cluster without a spare member.
func (f *facts) quorumRemedy() string {
	switch {
	case f.partition != "":
		return "repair the network between " + f.partition
	case f.deadMembers > 0:
		return "bring back the nodes that are dead"
	}
	return addNodes
}

// detection is how long it takes to declare a silent node dead.
func (f *facts) detection() time.Duration { return liveness.DeadAfter(f.lease).Round(time.Second) }

func (f *facts) startTime() string {
	if f.start <= 0 {
		return "the start of a replica"
	}
	return fmt.Sprintf("the start of a replica (about %s)", f.start.Round(10*time.Millisecond))
}
