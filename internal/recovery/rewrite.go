package recovery

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// epochAfter returns an epoch above any that was started after a copy of the state that has epoch. That includes those after
// an earlier restore of the same copy, which only the clock can tell from this one.
func epochAfter(epoch uint64, now time.Time) uint64 {
	return max(epoch+1<<20, uint64(max(now.UnixMilli(), 0)))
}

// skippedReleases returns how many release numbers each service leaves to the deployments that the copy lacks. It grows by one a minute, so
// that a second restore of the copy also skips those after the first.
func (m *Manifest) skippedReleases(now time.Time) int {
	const least = 100
	if m.Taken.IsZero() {
		return least
	}
	return least + int(max(now.Sub(m.Taken), 0)/time.Minute)
}

const nodePrefix = "node/" // key prefix of node principals

// removedNodes returns the IDs of the nodes that leave the cluster: the other members in a recovery, all other nodes in a restore.
func (m *Manifest) removedNodes(snap *store.Snapshot, self string) (ids []string) {
	for key := range snap.Principals.All(nodePrefix) {
		id := strings.TrimPrefix(key, nodePrefix)
		member := snap.NodeStatus(id).Role == holdfast.RoleMember || slices.Contains(m.Members, id)
		if id != self && !snap.Removed(id) && (member || m.Kind == backupKind) {
			ids = append(ids, id)
		}
	}
	return ids
}

// consequences lists what is or may be lost by applying the archive on node self, one fact per
// line.
func (m *Manifest) consequences(snap *store.Snapshot, self string) []string {
	lines := []string{fmt.Sprintf("Changes that this copy of the state (from %s) does not have are lost: deployments, session writes, and removals of users and nodes.",
		m.Taken.UTC().Format(time.RFC3339))}
	removed := m.removedNodes(snap, self)
	for _, id := range removed {
		lines = append(lines, fmt.Sprintf("Node %s is removed. It must be switched off: its replicas start elsewhere. It needs a new join token to return.", snap.NodeName(id)))
	}
	for name, home := range snap.VolumeBindings.All("") {
		switch rv := snap.ReplicatedVolume(name); {
		case home.Replicated && rv != nil:
			if len(removed) > 0 {
				lines = append(lines, volumeConsequence(snap, rv, removed))
			}
		case !slices.Contains(removed, home.Node) || home.PerNode:
		case home.Lineage != "":
			lines = append(lines, fmt.Sprintf("An anonymous volume of replica %s is on %s. Its service waits until that node joins again, or for `holdfast up -V`.", home.Lineage, snap.NodeName(home.Node)))
		default:
			lines = append(lines, fmt.Sprintf("Volume %s is on %s. Its services wait until that node joins again, or for `holdfast volume import` or `holdfast volume recover`.", name, snap.NodeName(home.Node)))
		}
	}
	for key, svc := range snap.Services.All("") {
		for _, p := range svc.HostPaths {
			if len(p.Nodes) > 0 && !slices.ContainsFunc(p.Nodes, func(id string) bool { return !slices.Contains(removed, id) }) {
				lines = append(lines, fmt.Sprintf("Service %s mounts %s on %s. It waits until you put the files on another node, constrain it to that node and deploy again.", key, p.Path, snap.NodeName(p.Nodes[0])))
			}
		}
	}
	for _, db := range snap.Databases.All("") {
		if slices.ContainsFunc(db.Members, func(m holdfast.DatabaseMember) bool { return slices.Contains(removed, m.Node) }) {
			lines = append(lines, fmt.Sprintf("The database in volume %s waits until all its nodes join again, or for `holdfast db promote`.", db.Volume))
		} else if len(removed) > 0 {
			lines = append(lines, fmt.Sprintf("The database in volume %s continues on the nodes that had it then. If it has moved to a removed node since, its later commits are missing.", db.Volume))
		}
	}
	for _, ip := range snap.Ingress().FloatingIPs {
		if m.Kind == backupKind {
			lines = append(lines, fmt.Sprintf("Floating IP %s is not restored: run `holdfast cluster ingress add-ip` once the original cluster is off.", ip.Address))
		}
	}
	for key, space := range snap.Keyspaces.All("") {
		switch {
		case m.Kind == backupKind || !snap.Stored(key):
		case !slices.Contains(snap.SessionVoters(key), self):
			lines = append(lines, fmt.Sprintf("The sessions of %s are lost: this node has no copy of them.", key))
		case space.InMemory:
			lines = append(lines, fmt.Sprintf("The sessions of %s may be lost: they are kept in memory only.", key))
		}
	}
	return lines
}

// volumeConsequence says how a replicated volume continues without the removed nodes.
func volumeConsequence(snap *store.Snapshot, rv *holdfast.ReplicatedVolume, removed []string) string {
	left := slices.DeleteFunc(slices.Clone(rv.Members), func(m holdfast.DatabaseMember) bool { return slices.Contains(removed, m.Node) })
	switch len(left) {
	case len(rv.Members):
		return fmt.Sprintf("Volume %s continues on the nodes that had its copies then. If it has moved to a removed node since, its later writes are missing.", rv.Volume)
	case 0:
		return fmt.Sprintf("Volume %[1]s waits until its nodes join again. To replace it, stop its services, run `holdfast volume rm %[1]s`, and import a backup.", rv.Volume)
	}
	return fmt.Sprintf("Volume %[1]s waits until all its nodes join again, or for `holdfast volume recover %[1]s --on %[2]s`.", rv.Volume, snap.NodeName(left[0].Node))
}

// rewrite changes the state so that the node with this identity and name is the only member.
func (m *Manifest) rewrite(snap *store.Snapshot, tx *store.Tx, identity cluster.Identity, name string) {
	self := identity.ID
	command := recoverCommand + name
	if m.Kind == backupKind {
		command = restoreCommand + name
	}
	removed := m.removedNodes(snap, self)
	for key, a := range snap.Principals.All(nodePrefix) {
		id := strings.TrimPrefix(key, nodePrefix)
		st := *snap.NodeStatus(id)
		st.Epoch, st.Witnesses, st.FormerWitnesses = epochAfter(st.Epoch, tx.Now()), []string{self}, nil // the former witnesses can never vote again
		if slices.Contains(removed, id) {
			gone := *a
			gone.Removed, gone.By = tx.Now(), command
			tx.Put(&gone)
			st.Role, st.Drained = holdfast.RoleWorker, true
			st.Liveness, st.Since, st.Reason = holdfast.Dead, tx.Now(), "removed by "+command
		}
		tx.Put(&st)
	}
	if _, known := snap.Principals.Get(nodePrefix + self); !known || snap.Removed(self) || m.Kind == backupKind {
		tx.Put(&holdfast.Principal{Identity: nodePrefix + self, Name: name, Role: holdfast.RoleMember, Since: tx.Now(), KeyDigest: identity.KeyDigest})
	}
	own := snap.NodeStatus(self)
	tx.Put(&holdfast.NodeStatus{
		Node: self, Role: holdfast.RoleMember, Liveness: holdfast.Alive, Since: tx.Now(), Labels: own.Labels,
		Epoch: epochAfter(own.Epoch, tx.Now()), Witnesses: []string{self},
	})
	for _, db := range snap.Databases.All("") {
		tx.Put(new(failover.Reset(*db, epochAfter(db.Epoch, tx.Now()), tx.Now())))
	}
	for _, rv := range snap.ReplicatedVolumes.All("") {
		next := *rv
		next.Database = failover.Reset(rv.Database, epochAfter(rv.Epoch, tx.Now()), tx.Now())
		if rv.Removed || snap.IsReplicated(rv.Volume) {
			tx.Put(&next)
		} else { // its conversion may have finished since, and nodes keep the copies that have no record
			tx.Delete(rv)
		}
	}
	for _, c := range snap.VolumeCopies.All("") {
		tx.Delete(c)
	}
	for _, svc := range snap.Services.All("") {
		next := *svc
		next.Last += m.skippedReleases(tx.Now())
		tx.Put(&next)
	}
	for _, w := range snap.LivenessReports.All("") {
		tx.Delete(w)
	}
	for _, token := range snap.Tokens.All("") { // any of them may have been used since
		tx.Delete(token)
	}
	if m.Kind == backupKind {
		for _, group := range snap.Incarnations.All("") { // the session store then bootstraps each keyspace again
			tx.Delete(group)
		}
		if in := *snap.Ingress(); len(in.FloatingIPs) > 0 { // a trial restore must not take them from the original cluster
			in.FloatingIPs = nil
			tx.Put(&in)
		}
	}
	tx.Event(holdfast.Event{Type: holdfast.NodeRoleChanged, Node: self, Message: command + ": it is the only member now"})
	for _, line := range m.consequences(snap, self) {
		tx.Event(holdfast.Event{Type: holdfast.NodeChanged, Node: self, Message: line})
	}
}
