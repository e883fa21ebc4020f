package plan

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// This file connects replicated volumes to package failover. A member is a copy. The volume's binding follows the primary, so its
// services are placed as with a local volume.

const (
	// keptRemoved is the least time for which a removed volume's record stays, for the nodes that never reported their copies.
	keptRemoved = time.Minute
	// creationTimeout is how long a deploy waits for a new volume that reports no error.
	creationTimeout = 5 * time.Minute
)

// volumeGroup plans volumes that services link. They have their copies on the same nodes, and their primaries on one.
type volumeGroup struct {
	*planner
	app       string
	volumes   []string
	services  []*holdfast.Release
	wanted    map[string]*holdfast.Replication // by volume of the app; nil for one that is to be local
	home      string                           // the node for the primaries; "" if there is none
	hosts     []string                         // the nodes that should have copies, best first
	spareDown bool                             // a node that could have a copy is dead or degraded
}

// replicateVolumes plans the replicated volumes of the selected apps, whose replicas must be loaded. It returns when to plan again.
func (p *planner) replicateVolumes(selected func(app string) bool) time.Time {
	if p.delegates { // the StorageClass replicates
		return time.Time{}
	}
	defer func(next time.Time) { p.next = next }(p.next)
	p.next = time.Time{}
	apps := map[string]string{} // by volume
	for name, app := range p.snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Replication != nil && selected(name) {
				apps[v.Name] = name
			}
		}
	}
	for _, rv := range p.snap.ReplicatedVolumes.All("") {
		if selected(rv.App) {
			if p.reapCopies(rv); !rv.Removed {
				apps[rv.Volume] = rv.App
			}
		}
	}
	for _, volume := range slices.Sorted(maps.Keys(apps)) {
		if app := apps[volume]; app != "" {
			g := p.groupOf(app, volume)
			for _, linked := range g.volumes {
				delete(apps, linked)
				g.plan(linked)
			}
			g.startNextMove()
		}
	}
	return p.next
}

// reapCopies deletes the reports of nodes that are gone, and the record of a removed volume that has no copies left.
func (p *planner) reapCopies(rv *holdfast.ReplicatedVolume) {
	var old []any
	left := false
	for _, c := range p.snap.VolumeCopies.All(rv.Volume + "/" + rv.ID + "/") {
		if left = true; gone(p.snap, c.Node) {
			old = append(old, c)
		}
	}
	if rv.Removed && !left && p.due(rv.Since.Add(keptRemoved)) {
		old = append(old, rv)
	}
	p.deleteRecords(old, "replication records", "their copies are gone")
}

func (p *planner) groupOf(app, volume string) *volumeGroup {
	g := &volumeGroup{planner: p, app: app, wanted: map[string]*holdfast.Replication{}}
	if a, ok := p.snap.Apps.Get(app); ok && !a.Removing {
		for _, v := range a.Volumes {
			g.wanted[v.Name] = v.Replication
		}
	}
	g.volumes, g.services = p.linked(volume, app+"/", func(v string) bool { return g.wanted[v] != nil || p.snap.ReplicatedVolume(v) != nil })
	for _, v := range g.volumes {
		if _, declared := g.wanted[v]; !declared && p.snap.IsReplicated(v) && p.snap.ReplicatedVolume(v) != nil {
			g.wanted[v] = &p.snap.ReplicatedVolume(v).Replication
		}
	}
	g.home = g.findHome()
	g.chooseHosts()
	return g
}

func (g *volumeGroup) allows(n *holdfast.Node) bool {
	return !g.snap.Removed(n.ID) && !slices.ContainsFunc(g.services, func(rel *holdfast.Release) bool {
		svc, _ := g.snap.Services.Get(store.ServiceKey(rel.App, rel.Service))
		return !mayHost(g.snap, svc, &rel.Spec, n)
	})
}

// findHome returns the node of the first volume that has data, or else that has a primary, or else the best node for the services.
func (g *volumeGroup) findHome() (home string) {
	for _, volume := range g.volumes {
		if node := g.boundNode(volume); node != "" {
			return node
		}
		if rv := g.snap.ReplicatedVolume(volume); rv != nil {
			home = cmp.Or(home, rv.Primary)
		}
	}
	if home != "" || len(g.services) == 0 {
		return home
	}
	nodes := slices.DeleteFunc(slices.Clone(g.clusterView().all), func(n place.Node) bool { return !g.allows(n.Node) })
	for _, node := range g.newPrimaries {
		if i := slices.IndexFunc(nodes, func(n place.Node) bool { return n.ID == node }); i >= 0 {
			nodes[i].Replicas++
		}
	}
	return place.Choose(nodes, place.Want{Spec: &g.services[0].Spec}).Node
}

// chooseHosts keeps the copies where they are, and puts new ones in other zones and on the nodes that have the fewest. A copy that
// has long been failing, or is on a drained or long-dead node, stays only if no other node can take its place.
func (g *volumeGroup) chooseHosts() {
	count, target, rank, copies, zones := 0, "", map[string]int{}, map[string]int{}, map[string]int{}
	for _, rv := range g.snap.ReplicatedVolumes.All("") {
		for _, m := range rv.Members {
			if copies[m.Node]++; !rv.Removed && slices.Contains(g.volumes, rv.Volume) {
				count, rank[m.Node] = max(count, rv.Replication.Replicas), -1
			}
		}
	}
	for _, volume := range g.volumes {
		if r := g.wanted[volume]; r != nil {
			count = r.Replicas
		}
		if m := g.snap.MoveOf(volume); m != nil {
			target = m.To
		}
	}
	var nodes []*holdfast.Node
	failed := g.failedHost()
	for id, n := range g.snap.Nodes.All("") {
		switch st := g.nodeStatus(id); {
		case !g.allows(n):
			continue
		case rank[id] == 0 && id != g.home && (st.Drained || st.Dead() || st.IsDegraded()):
			g.spareDown = g.spareDown || !st.Drained
			continue
		case len(g.services) == 0 && rank[id] == 0 && id != g.home && id != target: // their constraints may have excluded it
			continue
		case st.Drained || id == failed || st.Dead() && g.due(st.Since.Add(rebuildAfter)):
			rank[id] = 1
		case id == g.home || id == target:
			rank[id] = -2
		}
		nodes = append(nodes, n)
	}
	zone := func(n *holdfast.Node) string { return place.Domain(n, g.nodeStatus(n.ID), &holdfast.Spec{}) }
	diskLow := func(n *holdfast.Node) bool {
		h, ok := g.snap.Health.Get(n.ID)
		return ok && h.DiskLow && rank[n.ID] == 0
	}
	for len(g.hosts) < count && len(nodes) > 0 {
		best := slices.MinFunc(nodes, func(a, b *holdfast.Node) int {
			return cmp.Or(rank[a.ID]-rank[b.ID], place.FalseFirst(g.nodeStatus(a.ID).Dead(), g.nodeStatus(b.ID).Dead()),
				place.FalseFirst(diskLow(a), diskLow(b)), zones[zone(a)]-zones[zone(b)], copies[a.ID]-copies[b.ID])
		})
		zones[zone(best)]++
		g.hosts, nodes = append(g.hosts, best.ID), slices.DeleteFunc(nodes, func(n *holdfast.Node) bool { return n == best })
	}
}

// failedHost returns the node whose copy has been failing longest, once that is to be replaced, or "". There is only one, so that a
// volume that is too large does not fill one spare disk after another.
func (g *volumeGroup) failedHost() (node string) {
	var oldest time.Time
	for _, volume := range g.volumes {
		if rv := g.snap.ReplicatedVolume(volume); rv != nil {
			for _, m := range rv.Members {
				if since, failing := rv.Failing[m.Node]; failing && (node == "" || since.Before(oldest)) {
					node, oldest = m.Node, since
				}
			}
		}
	}
	if node == "" || !g.due(oldest.Add(rebuildAfter)) {
		return ""
	}
	return node
}

// volumeEvents translates the events of package failover. A Move reports a switchover.
var volumeEvents = map[holdfast.EventType]holdfast.EventType{
	holdfast.DatabaseFailover: holdfast.VolumeFailover, holdfast.DatabasePromoted: holdfast.VolumePromoted,
	holdfast.DatabaseOpened: holdfast.VolumeOpened, holdfast.DatabaseUnavailable: holdfast.VolumeUnavailable,
	holdfast.DatabaseBlocked: holdfast.VolumeBlocked, holdfast.DatabaseProtected: holdfast.VolumeProtected,
	holdfast.DatabaseUnprotected: holdfast.VolumeUnprotected,
}

func volumeAction(rv holdfast.ReplicatedVolume, event holdfast.EventType, text, reason string) Action {
	return Action{App: rv.App, Text: text, Reason: reason, Quiet: event == "", event: event, puts: []any{&rv}}
}

// removeCopies returns the action that makes all nodes delete their copies of rv.
func removeCopies(rv holdfast.ReplicatedVolume, reason string, now time.Time) Action {
	rv.Removed, rv.Open, rv.Since = true, false, now
	a := volumeAction(rv, holdfast.VolumeCopyRemoved, "remove the replicated copies of volume "+rv.Volume, reason)
	a.depends = []any{&holdfast.VolumeBinding{Volume: rv.Volume}}
	return a
}

// needed reports whether a service may start. Until then no volume is created, so that one can be imported.
func (g *volumeGroup) needed() bool {
	return slices.ContainsFunc(g.services, func(rel *holdfast.Release) bool {
		svc, _ := g.snap.Services.Get(store.ServiceKey(rel.App, rel.Service))
		return !svc.Stopped && (rel.Spec.Mode == holdfast.Job || rel.Spec.Scale != nil || svc.DesiredReplicas(&rel.Spec) > 0)
	})
}

// plan creates, advances or removes the record of one volume.
func (g *volumeGroup) plan(volume string) {
	rv, want, node := g.snap.ReplicatedVolume(volume), g.wanted[volume], cmp.Or(g.boundNode(volume), g.home)
	usable := want != nil && !gone(g.snap, node) && !g.nodeStatus(node).Dead() && g.needed() && g.snap.DatabaseIn(volume) == nil
	switch inUse := g.snap.IsReplicated(volume); {
	case rv == nil && usable && !inUse:
		g.newPrimaries[volume] = node
		g.add(volumeAction(holdfast.ReplicatedVolume{Replication: *want, Database: holdfast.Database{
			App: g.app, Volume: volume, Engine: holdfast.BlockEngine, ID: g.secret(2), Epoch: 1, Phase: holdfast.DatabaseActive, Since: g.now,
			Reason: "the primary is starting", Primary: node, Members: []holdfast.DatabaseMember{{Node: node}},
		}}, holdfast.VolumeCopyAdded, "replicate volume "+volume+" from node "+g.snap.NodeName(node), "it has x-holdfast.replicas"))
	case rv == nil:
	case !inUse && (!usable || rv.Primary != node) && g.snap.MoveOf(volume) == nil:
		g.add(removeCopies(*rv, "they do not hold its current data", g.now))
	default:
		if inUse {
			g.killFormerUsers(rv)
		}
		g.advance(*rv, want)
	}
}

// advance changes the settings and members of rv, steps its state machine, and binds the volume to its primary.
func (g *volumeGroup) advance(rv holdfast.ReplicatedVolume, want *holdfast.Replication) {
	if want != nil && *want != rv.Replication && want.Size >= rv.Replication.Size {
		rv.Replication = *want
		g.add(volumeAction(rv, "", "change the replication of volume "+rv.Volume, "it was deployed"))
	}
	g.changeMembers(&rv)
	g.trackFailures(&rv)
	if m := g.snap.MoveOf(rv.Volume); m != nil && m.Kind == holdfast.MoveSwitchover && rv.Open && rv.Primary == m.From &&
		slices.Contains(rv.Sync, m.To) && g.moveDone(&rv, m) == holdfast.MoveFinishing {
		rv.Successor = m.To
	}
	in := failover.Input{Durability: rv.Replication.Durability, Now: g.now}
	in.Standbys = g.lacksHosts(&rv) || slices.ContainsFunc(g.hosts, func(node string) bool { return node != rv.Primary })
	for _, m := range rv.Members {
		in.Members = append(in.Members, g.observeCopy(&rv, m.Node))
	}
	result := failover.Step(rv.Database, in)
	rv.Database = result.Database
	g.wake(result.Wake)
	for _, c := range result.Changes {
		g.add(volumeAction(rv, volumeEvents[c.Event], c.Text, c.Reason))
	}
	next := holdfast.VolumeBinding{Volume: rv.Volume, ID: rv.ID, Replicated: true}
	if h, bound := g.snap.VolumeBindings.Get(rv.Volume); bound {
		next = *h
	} else if g.boundNode(rv.Volume) != "" || !g.snap.CopyOn(&rv, rv.Primary).Mount.Mounted || !g.readyForData(&rv) {
		return
	}
	if rv.Open && next.Replicated && next.Node != rv.Primary {
		next.Node, next.Since = rv.Primary, g.now
		a := volumeAction(rv, "", "bind volume "+rv.Volume+" to node "+rv.Primary, "the primary is there")
		a.puts = append(a.puts, &next)
		g.add(a)
	}
}

// readyForData reports whether a new volume is as safe as it can be now.
func (p *planner) readyForData(rv *holdfast.ReplicatedVolume) bool {
	return rv.Open && (rv.Protected || !slices.ContainsFunc(rv.Members, func(m holdfast.DatabaseMember) bool {
		return m.Node != rv.Primary && !p.nodeStatus(m.Node).Dead()
	}))
}

// lacksHosts reports whether the copies must stay as they are, because their successors are not available now.
func (g *volumeGroup) lacksHosts(rv *holdfast.ReplicatedVolume) bool {
	return len(g.hosts) == 0 || len(g.hosts) == 1 && g.spareDown &&
		slices.ContainsFunc(rv.Members, func(m holdfast.DatabaseMember) bool { return m.Node != rv.Primary && !gone(g.snap, m.Node) })
}

// leaves reports whether the standby copy on node is to be removed. It stays until all its successors are current.
func (g *volumeGroup) leaves(rv *holdfast.ReplicatedVolume, node string) bool {
	replaced := !slices.ContainsFunc(g.hosts, func(host string) bool { return host != rv.Primary && !slices.Contains(rv.Sync, host) })
	return node != rv.Primary && (gone(g.snap, node) || !g.lacksHosts(rv) && !slices.Contains(g.hosts, node) && replaced)
}

func (g *volumeGroup) changeMembers(rv *holdfast.ReplicatedVolume) {
	if rv.Phase == holdfast.DatabaseSealing || rv.Phase == holdfast.DatabaseDemoting {
		return
	}
	for _, node := range g.hosts {
		if rv.Member(node) == nil {
			rv.Members = append(slices.Clone(rv.Members), holdfast.DatabaseMember{Node: node})
			slices.SortFunc(rv.Members, func(a, b holdfast.DatabaseMember) int { return cmp.Compare(a.Node, b.Node) })
			g.add(volumeAction(*rv, holdfast.VolumeCopyAdded, "add a copy of volume "+rv.Volume+" on node "+g.snap.NodeName(node), ""))
		}
	}
	for _, m := range rv.Members {
		if g.leaves(rv, m.Node) && (gone(g.snap, m.Node) || rv.Open && !slices.Contains(rv.Voters, m.Node)) {
			rv.Members = slices.DeleteFunc(slices.Clone(rv.Members), func(o holdfast.DatabaseMember) bool { return o == m })
			g.add(volumeAction(*rv, holdfast.VolumeCopyRemoved, "remove the copy of volume "+rv.Volume+" on node "+g.snap.NodeName(m.Node), "it is no longer needed there"))
		}
	}
}

// crowdedOut reports whether other data has left no room for a copy on node. A volume alone never gets that far.
func (g *volumeGroup) crowdedOut(node string) bool {
	return slices.ContainsFunc(g.volumes, func(volume string) bool {
		rv := g.snap.ReplicatedVolume(volume)
		return rv != nil && g.snap.CopyOn(rv, node).Capacity > 0 && g.snap.CopyOn(rv, node).Capacity < g.snap.CopyOn(rv, rv.Primary).Mount.Used
	})
}

// trackFailures updates rv.Failing.
func (g *volumeGroup) trackFailures(rv *holdfast.ReplicatedVolume) {
	failing := map[string]time.Time{}
	for _, m := range rv.Members {
		c, since := g.snap.CopyOn(rv, m.Node), rv.Failing[m.Node]
		fails := c.State == holdfast.MemberFailed || c.State == holdfast.MemberUnresponsive || g.crowdedOut(m.Node)
		if m.Node != rv.Primary && (fails || !since.IsZero() && c.State != holdfast.MemberStandby) {
			failing[m.Node] = cmp.Or(since, g.now)
		}
	}
	if !maps.Equal(failing, rv.Failing) {
		rv.Failing = failing
		g.add(volumeAction(*rv, "", "track the failing copies of volume "+rv.Volume, "one has failed or recovered"))
	}
}

// observeCopy never gives package failover a reason of its own for a switchover, because a Move must stop the services first.
func (g *volumeGroup) observeCopy(rv *holdfast.ReplicatedVolume, node string) failover.Member {
	st := g.nodeStatus(node)
	m := failover.Member{Node: node, Name: g.snap.NodeName(node), Leaving: g.leaves(rv, node)}
	if gone(g.snap, node) || st.Dead() {
		m.Down = "the node is dead"
		return m
	}
	report := g.snap.CopyOn(rv, node)
	m.Drained = rv.Phase == holdfast.DatabaseSealing && (report.Risk != "" || st.Drained || st.IsDegraded() || !slices.Contains(g.hosts, node) || !g.hasRoom(node))
	for _, other := range rv.Members {
		if st.CannotReach(g.nodeStatus(other.Node)) {
			m.Unreachable = append(m.Unreachable, other.Node)
		}
	}
	m.Replica, m.Status, m.Partial = report.Incarnation, report.MemberStatus, report.Partial
	if lag, connected := g.snap.CopyOn(rv, rv.Primary).Lag[node]; node == rv.Primary {
		m.Status.Risk = ""
	} else if m.Status.State == holdfast.MemberStandby && (!connected || lag > 0) { // a stuck standby does not know
		m.Status.State = holdfast.MemberCatchingUp
	}
	return m
}

// killFormerUsers replaces the replicas whose file system a failover has taken away, whatever their restart policy.
func (g *volumeGroup) killFormerUsers(rv *holdfast.ReplicatedVolume) {
	for _, r := range g.all {
		if r.App != rv.App || r.Node == rv.Primary && rv.Phase == holdfast.DatabaseActive || r.Kill || g.isJob(r) ||
			r.ended() && (r.Desired == holdfast.Stop || r.completed()) || !slices.Contains(VolumesOf(g.snap, r.Replica), rv.Volume) {
			continue
		}
		if w := g.reconcilerOf(r); w != nil {
			why := "volume " + rv.Volume + " fails over"
			w.end(r, why, 0)
			r.Kill, r.DrainUntil = true, time.Time{}
			g.add(w.replicaAction(r, "", why, "kill replica %s of release %d", r.ID, r.Release))
		}
	}
}

// sealedOff reports whether a volume of r has failed over to another node. r may still run then, but can store nothing.
func sealedOff(snap *store.Snapshot, r *holdfast.Replica) bool {
	return snap.ReplicatedVolumes.Len() > 0 && slices.ContainsFunc(VolumesOf(snap, r), func(volume string) bool {
		rv := snap.ReplicatedVolume(volume)
		return rv != nil && snap.IsReplicated(volume) && rv.Primary != r.Node && rv.Primary != ""
	})
}

// awaitsPrimary reports whether a new replica of spec must wait for a replicated volume, and records the reason.
func (w *serviceReconciler) awaitsPrimary(spec *holdfast.Spec) bool {
	app, _ := w.snap.Apps.Get(w.svc.App)
	for _, m := range spec.Mounts {
		v := app.Volumes[m.Source]
		if m.Type != "volume" || w.delegates {
			continue
		}
		rv := w.snap.ReplicatedVolume(v.Name)
		switch isNew := v.Replication != nil && w.boundNode(v.Name) == ""; {
		case isNew && w.newPrimaries[v.Name] != "":
			w.blocked = obstacle{reason: "waits for volume " + v.Name + ": its copies are being created"}
		case isNew && rv == nil:
			w.noCapacity("waits for a node for volume " + v.Name + " that can run all its services")
		case isNew, rv != nil && w.snap.IsReplicated(v.Name) && (!rv.Open || w.boundNode(v.Name) != rv.Primary):
			primary := w.snap.CopyOn(rv, rv.Primary)
			problem, patience := cmp.Or(primary.Mount.Error, primary.Detail), stuckAfter
			if isNew && problem == "" && rv.Phase == holdfast.DatabaseActive {
				patience = creationTimeout
			}
			why := cmp.Or(rv.Reason, problem, "its copies are being created")
			w.blocked = obstacle{reason: "waits for volume " + v.Name + ": " + why, permanent: w.due(rv.Since.Add(patience))}
		default:
			continue
		}
		return true
	}
	return false
}
