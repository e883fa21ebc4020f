package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// locator decides on which nodes one service may use the sources of its bind mounts. docs/guides/volumes.md has the rules.
type locator struct {
	*deployer
	spec     *holdfast.Spec
	was      *holdfast.Service // before this deployment; never nil
	eligible []string          // nodes that meet the service's constraints, dead and drained ones included
}

// locatePaths fills dp.hostPaths for every service of the app. The most constrained services go
// first, since the others follow them.
func (dp *deployer) locatePaths() error {
	dp.hostPaths = make(map[string][]holdfast.HostPath)
	for _, s := range dp.snap.Services.All(dp.d.Name + "/") {
		dp.hostPaths[s.Name] = s.HostPaths
	}
	var writers, readers []*locator
	for _, spec := range inOrder(dp.d.Services) {
		if db := dp.snap.DatabaseIn(dataVolume(dp.d.Volumes, spec)); spec.Database != nil && db != nil && db.SystemID != "" {
			spec = new(spec.WithoutInitScripts())
		}
		if paths := spec.LocalData(dp.d.Volumes).Paths; slices.ContainsFunc(paths, writable) {
			writers = append(writers, dp.locator(spec))
		} else if len(paths) > 0 {
			readers = append(readers, dp.locator(spec))
		}
	}
	slices.SortStableFunc(writers, func(a, b *locator) int { return cmp.Compare(len(a.eligible), len(b.eligible)) })
	for _, l := range slices.Concat(writers, readers) {
		if err := l.locate(); err != nil {
			return fmt.Errorf("service %s: %w", l.spec.Name, err)
		}
	}
	return nil
}

func writable(p holdfast.HostPath) bool { return p.Writable }

func (dp *deployer) locator(spec *holdfast.Spec) *locator {
	return &locator{deployer: dp, spec: spec, was: &holdfast.Service{HostPaths: dp.hostPaths[spec.Name]}, eligible: allowedNodes(dp.snap, spec)}
}

func (l *locator) locate() (err error) {
	local := l.spec.InSlot(1).LocalData(l.d.Volumes)
	switch {
	case l.spec.Mode == holdfast.Global:
		l.noteMissing(local.Paths)
		return nil
	case len(l.eligible) == 0:
		return holdfast.Errorf(holdfast.ErrConflict, "no node meets its placement constraints, so none can be chosen for %s", local.Paths[0].Path)
	}
	var need requirement
	for _, volume := range local.Volumes {
		if h, ok := l.snap.VolumeBindings.Get(volume); ok && (l.spec.Database == nil || l.snap.DatabaseIn(volume) == nil) {
			need.add("volume "+volume, h.Node)
		}
	}
	paths := local.Paths
	for i := range paths {
		if paths[i].Nodes, err = l.candidates(paths[i]); err != nil {
			return err
		}
		need.add(paths[i].Path, paths[i].Nodes...)
	}
	if len(need.nodes) == 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "%s: copy the files to one node", need.conflict(l.snap))
	}
	for i := range paths {
		p := &paths[i]
		if p.Writable && len(need.nodes) > 1 && len(l.having(p.Path, need.nodes, holdfast.PathPresent)) > 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "it writes to %s, which has content on %s: choose one (%s), mount it read-only (:ro), "+
				"or declare shared storage (x-holdfast: {shared: true} on the mount)", p.Path, nodeNames(l.snap, need.nodes), constraintHint)
		}
		if p.Writable {
			p.Nodes = []string{l.prefer(need.nodes)}
		}
		before := l.was.HostPath(p.Path).Nodes
		added := slices.DeleteFunc(slices.Clone(p.Nodes), func(id string) bool { return slices.Contains(before, id) })
		p.Nodes = append(intersect(before, p.Nodes), added...)
		if !slices.Equal(p.Nodes, before) && len(p.Nodes) < l.snap.Nodes.Len() {
			l.noteLocation(*p)
		}
	}
	l.hostPaths[l.spec.Name] = l.withFormer(paths)
	return nil
}

const constraintHint = "deploy.placement.constraints: [node.hostname == NAME]"

// candidates returns the nodes on which the service could use p: at least one, or an error.
func (l *locator) candidates(p holdfast.HostPath) ([]string, error) {
	before := l.was.HostPath(p.Path)
	if before.Writable && p.Writable {
		if stays, err := l.stays(before); stays || err != nil {
			return before.Nodes, err
		}
	}
	writers := l.writersOf(func(path string) bool { return path == p.Path })
	if nodes := intersect(l.eligible, writers); len(nodes) > 0 {
		return nodes, nil
	}
	if l.waitsFor(p, writers) {
		return writers, nil
	}
	present, empty := l.having(p.Path, l.eligible, holdfast.PathPresent), l.having(p.Path, l.eligible, holdfast.PathEmpty)
	silent := l.having(p.Path, l.eligible, "")
	if !p.Writable { // assume that an unresponsive node still has the path
		present = append(present, intersect(silent, before.Nodes)...)
	}
	elsewhere := l.having(p.Path, sortedKeys(l.d.Paths), holdfast.PathPresent)
	related := intersect(l.eligible, l.writersOf(func(path string) bool {
		return strings.HasPrefix(path, p.Path+"/") || strings.HasPrefix(p.Path, path+"/")
	}))
	switch {
	case len(silent) > 0 && (p.Writable || len(present) == 0):
		return nil, holdfast.Errorf(holdfast.ErrConflict, "%s did not respond and may have data in %s: bring it back, remove it (holdfast node rm), "+
			"or choose another node (%s)", nodeNames(l.snap, silent[:1]), p.Path, constraintHint)
	case len(intersect(present, related)) > 0:
		return intersect(present, related), nil
	case len(present) > 0:
		return present, nil
	case len(related) > 0 && len(elsewhere) == 0 && !before.Writable:
		return related, nil
	case len(empty) > 0:
		return empty, nil
	case len(elsewhere) == 0 && l.waitsFor(p, before.Nodes):
		return before.Nodes, nil
	case len(elsewhere) > 0 || before.Writable:
		return nil, holdfast.Errorf(holdfast.ErrConflict, "%s does not exist on %s, where the service may run, and was last seen on %s: "+
			"copy it, or create the directory to start empty", p.Path, nodeNames(l.snap, l.eligible), nodeNames(l.snap, append(elsewhere, before.Nodes...)[:1]))
	}
	return l.eligible, nil
}

// stays reports whether the service keeps writing to p on the same node. It leaves only when its constraints exclude that node and
// the data is no longer there.
func (l *locator) stays(p holdfast.HostPath) (bool, error) {
	home := p.Nodes[0]
	if slices.Contains(l.eligible, home) || len(l.spec.Placement.Constraints) == 0 {
		elsewhere := l.having(p.Path, sortedKeys(l.d.Paths), holdfast.PathPresent)
		if len(elsewhere) > 0 && (l.d.Paths[home][p.Path] == holdfast.PathMissing || gone(l.snap, home)) {
			return false, holdfast.Errorf(holdfast.ErrConflict, "%s is gone from node %s and exists on %s: to use that, name the node (%s)",
				p.Path, l.snap.NodeName(home), nodeNames(l.snap, elsewhere), constraintHint)
		}
		return true, nil
	}
	if state := l.d.Paths[home][p.Path]; state == holdfast.PathMissing || state == holdfast.PathEmpty || gone(l.snap, home) {
		return false, nil
	}
	return false, holdfast.Errorf(holdfast.ErrConflict, "its data in %s is on node %s, which its placement constraints exclude: "+
		"stop the service, copy the data to the new node, rename the original, and deploy again", p.Path, l.snap.NodeName(home))
}

// waitsFor reports whether the service only reads p and must wait for nodes, which had its content
// and have all been removed.
func (l *locator) waitsFor(p holdfast.HostPath, nodes []string) bool {
	return !p.Writable && len(l.spec.Placement.Constraints) == 0 && len(nodes) > 0 &&
		!slices.ContainsFunc(nodes, func(id string) bool { return !gone(l.snap, id) })
}

// writersOf returns the nodes on which other services of the app write to a matching path.
func (l *locator) writersOf(matches func(path string) bool) []string {
	var nodes []string
	for name, paths := range l.hostPaths {
		for _, p := range paths {
			if name != l.spec.Name && p.Writable && matches(p.Path) {
				nodes = append(nodes, p.Nodes...)
			}
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// having returns the nodes on which path is in the given state. The state "" selects nodes that did
// not respond.
func (l *locator) having(path string, nodes []string, state holdfast.PathState) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(id string) bool { return l.d.Paths[id][path] != state })
}

// prefer chooses the node for new data: where the service already runs, else where it was deployed, else the first that is not drained.
func (l *locator) prefer(nodes []string) string {
	var order []string
	for _, r := range replicasOf(l.snap, &holdfast.Service{App: l.d.Name, Name: l.spec.Name}) {
		order = append(order, r.Node)
	}
	for _, id := range slices.Concat(order, []string{l.d.Origin}, nodes) {
		if slices.Contains(nodes, id) && !l.snap.NodeStatus(id).Drained {
			return id
		}
	}
	return nodes[0]
}

// withFormer adds to paths those that only stored releases mount, which a rollback needs.
func (l *locator) withFormer(paths []holdfast.HostPath) []holdfast.HostPath {
	for _, rel := range l.snap.Releases.All(store.ServiceKey(l.d.Name, l.spec.Name) + "/") {
		for _, p := range rel.Spec.LocalData(l.old.Volumes).Paths {
			if before := l.was.HostPath(p.Path); before.Path != "" {
				paths = append(paths, before)
			}
		}
	}
	slices.SortStableFunc(paths, func(a, b holdfast.HostPath) int { return cmp.Compare(a.Path, b.Path) })
	return slices.CompactFunc(paths, func(a, b holdfast.HostPath) bool { return a.Path == b.Path })
}

func (l *locator) noteLocation(p holdfast.HostPath) {
	why := "it reads " + p.Path + " there; to run it on other nodes, copy it to them and deploy again"
	if p.Writable {
		why = "it writes to " + p.Path + " there"
		if l.d.Paths[p.Nodes[0]][p.Path] != holdfast.PathPresent {
			why += ", which is empty"
		}
	}
	l.note(why, "service %s runs only on %s", l.spec.Name, nodeNames(l.snap, p.Nodes))
}

// noteMissing warns where a global service gets an empty directory although other nodes have content.
func (l *locator) noteMissing(paths []holdfast.HostPath) {
	for _, p := range paths {
		missing, present := l.having(p.Path, l.eligible, holdfast.PathMissing), l.having(p.Path, sortedKeys(l.d.Paths), holdfast.PathPresent)
		if len(missing) > 0 && len(present) > 0 {
			l.note("a global service mounts each node's local path, and nothing is copied from "+nodeNames(l.snap, present),
				"service %s finds nothing in %s on %s", l.spec.Name, p.Path, nodeNames(l.snap, missing))
		}
	}
}

func (l *locator) note(reason, format string, args ...any) {
	l.add(Action{App: l.d.Name, Service: l.spec.Name, Note: true, Text: fmt.Sprintf(format, args...), Reason: reason})
}

// nodeNames returns "node a" or "nodes a, b".
func nodeNames(snap *store.Snapshot, ids []string) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = snap.NodeName(id)
	}
	if slices.Sort(names); len(names) == 1 {
		return "node " + names[0]
	}
	return "nodes " + strings.Join(names, ", ")
}
