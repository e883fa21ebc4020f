package plan

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// keptMoves is how long the record of a move is kept after it has ended.
const keptMoves = 10 * time.Minute

// MoveVolume returns the actions that start moving a volume to node to, or to the best node if to is "". Volumes that must be on
// the same node move with it. It returns ErrNotFound if the volume has no node, and ErrConflict if it cannot move there.
func MoveVolume(snap *store.Snapshot, volume, to string, now time.Time) ([]Action, error) {
	p := newPlanner(snap, now, nil)
	p.group()
	m, err := p.newMove(volume, to)
	if err != nil {
		return nil, fmt.Errorf("move volume %s: %w", volume, err)
	}
	return []Action{p.startMove(m, "requested")}, nil
}

// MoveVolumesOff returns the actions that start moving all named volumes off node, and a note for each that must stay.
func MoveVolumesOff(snap *store.Snapshot, node string, now time.Time) (actions []Action) {
	p := newPlanner(snap, now, nil)
	p.group()
	var moving []string
	for _, h := range snap.VolumeBindings.All("") {
		if h.Node != node || h.PerNode || h.Lineage != "" || snap.DatabaseIn(h.Volume) != nil || snap.MoveOf(h.Volume) != nil || slices.Contains(moving, h.Volume) {
			continue
		}
		m, err := p.newMove(h.Volume, "")
		if err != nil {
			actions = append(actions, Action{App: AppOfVolume(snap, h.Volume), Note: true, Text: "volume " + h.Volume + " stays", Reason: err.Error()})
			continue
		}
		moving, actions = append(moving, m.Volumes...), append(actions, p.startMove(m, "its node is drained"))
	}
	return actions
}

// CancelMove returns the actions that end the move of a volume, which stays where it is. It returns ErrConflict if it is not moving.
func CancelMove(snap *store.Snapshot, volume string, now time.Time) ([]Action, error) {
	m := snap.MoveOf(volume)
	if m == nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s is not moving", volume)
	}
	return []Action{newPlanner(snap, now, nil).failMove(*m, "it was canceled")}, nil
}

func (p *planner) newMove(volume, to string) (*holdfast.Move, error) {
	if p.delegates {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "on Kubernetes, the StorageClass decides where a volume is")
	}
	h, ok := p.snap.VolumeBindings.Get(volume)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "it is not bound to a node: see holdfast volume ls")
	}
	if at := p.at(h.Node); at.node == nil || at.status.Dead() || at.removed {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "its node %s is dead or removed: see holdfast volume recover", p.snap.NodeName(h.Node))
	}
	volumes, services := p.colocated(volume, h.Node)
	for _, name := range volumes {
		if why := p.whyFixed(name); why != "" {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "volume %s %s", name, why)
		}
	}
	kind := holdfast.MoveFiles
	if slices.ContainsFunc(volumes, func(v string) bool { return p.snap.IsReplicated(v) != h.Replicated }) {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "only some of the volumes %s are replicated", strings.Join(volumes, ", "))
	}
	if rv := p.snap.ReplicatedVolume(volume); rv != nil && h.Replicated {
		kind = holdfast.MoveSwitchover
		for _, node := range rv.Sync { // these need no new copy
			if to == "" {
				to, _ = p.moveTarget(services, h.Node, node) // "" if it is unsuitable
			}
		}
		p.view = nil // it has counted the services there
	}
	to, err := p.moveTarget(services, h.Node, to)
	return p.newMoveOf(kind, volumes, h.Node, to), err
}

func (p *planner) newMoveOf(kind holdfast.MoveKind, volumes []string, from, to string) *holdfast.Move {
	return &holdfast.Move{
		ID: volumes[0] + "@" + strconv.FormatInt(p.snap.Revision, 10), Kind: kind, Volumes: volumes, From: from, To: to, Phase: holdfast.MoveCopying, Started: p.now,
	}
}

// colocated returns the volumes on node that must stay together with volume, and their services.
func (p *planner) colocated(volume, node string) (volumes []string, services []*holdfast.Release) {
	return p.linked(volume, "", func(v string) bool { return p.boundNode(v) == node })
}

// linked returns volume, the selected volumes that services link to it, and those services. Services are linked by the volumes
// that they mount and the networks that they share. Only those whose keys have the prefix count.
func (p *planner) linked(volume, prefix string, selected func(volume string) bool) (volumes []string, services []*holdfast.Release) {
	linked, taken := map[string]bool{volume: true}, map[string]bool{} // volume names and service keys
	for grown := true; grown; {
		grown = false
		for key, s := range p.snap.Services.All(prefix) {
			rel := p.release(s, s.Release)
			if rel == nil || taken[key] {
				continue
			}
			links := slices.DeleteFunc(localData(p.snap, s.App, &rel.Spec).Volumes, func(v string) bool { return !selected(v) })
			if other, ok := strings.CutPrefix(rel.Spec.NetworkMode, "service:"); ok {
				links = append(links, store.ServiceKey(s.App, other))
			}
			if links = append(links, key); slices.ContainsFunc(links, func(l string) bool { return linked[l] }) {
				taken[key], grown, services = true, true, append(services, rel)
				for _, l := range links {
					linked[l] = true
				}
			}
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(linked)), func(l string) bool { return strings.Contains(l, "/") }), services
}

// whyFixed returns why a volume cannot move now, as a predicate, or "".
func (p *planner) whyFixed(volume string) string {
	switch h, ok := p.snap.VolumeBindings.Get(volume); {
	case p.snap.DatabaseIn(volume) != nil:
		return "holds a replicated database: use holdfast db switchover or node drain"
	case p.snap.MoveOf(volume) != nil:
		return "is already moving: see holdfast volume ls"
	case !ok:
		return "has not been created yet"
	case h.Lineage != "":
		return "is anonymous: only named volumes can move"
	case h.Missing:
		return "is missing: " + h.Remedy()
	case h.ID == "" && h.Snapshot != "":
		return "has only just arrived on its node: try again in a moment"
	case h.ID == "":
		return "has not been created yet, or is mounted from elsewhere"
	}
	return ""
}

// moveTarget returns to, or else the best node other than from, if all of services can run there.
func (p *planner) moveTarget(services []*holdfast.Release, from, to string) (string, error) {
	if to == from {
		return "", holdfast.Errorf(holdfast.ErrConflict, "it is already on node %s", p.snap.NodeName(to))
	}
	nodes := slices.DeleteFunc(slices.Clone(p.clusterView().all), func(n place.Node) bool { return n.ID == from || to != "" && n.ID != to })
	if len(nodes) == 0 {
		return "", holdfast.Errorf(holdfast.ErrConflict, "there is no other node")
	}
	want := place.Want{Spec: &holdfast.Spec{}}
	for _, rel := range services {
		if want.Spec = &rel.Spec; rel.Spec.Mode == holdfast.Global {
			return "", holdfast.Errorf(holdfast.ErrConflict, "service %s is global", rel.Service)
		}
		svc, _ := p.snap.Services.Get(store.ServiceKey(rel.App, rel.Service))
		local := localData(p.snap, rel.App, &rel.Spec)
		if local.Volumes = nil; local.OnOneNode(svc) {
			return "", holdfast.Errorf(holdfast.ErrConflict, "service %s also needs a directory or an anonymous volume of node %s", rel.Service, p.snap.NodeName(from))
		}
		for i := range nodes { // with a volume for each slot, other replicas of the service are elsewhere
			nodes[i].Own = p.runningOn(svc, nodes[i].ID)
		}
		refusal := place.Choose(nodes, want).Reason
		nodes = slices.DeleteFunc(nodes, func(n place.Node) bool {
			lacks := func(path holdfast.HostPath) bool { return !slices.Contains(svc.HostPath(path.Path).Nodes, n.ID) }
			if slices.ContainsFunc(local.Paths, lacks) {
				refusal = "node " + n.Name + " lacks a directory that it mounts"
				return true
			}
			return place.Choose([]place.Node{n}, want).Node == ""
		})
		if len(nodes) == 0 {
			return "", holdfast.Errorf(holdfast.ErrConflict, "service %s cannot follow it: %s", rel.Service, refusal)
		}
	}
	choice := place.Choose(nodes, want)
	if choice.Node == "" {
		return "", holdfast.Errorf(holdfast.ErrConflict, "%s", choice.Reason)
	}
	for _, rel := range services { // so that the next move of this plan prefers another node
		p.view.nodes.Add(choice.Node, &rel.Spec, 1)
	}
	return choice.Node, nil
}

// moveAction returns an action that writes m. verb starts its text.
func (p *planner) moveAction(m *holdfast.Move, why, verb string) Action {
	return Action{
		App: AppOfVolume(p.snap, m.Volumes[0]), Reason: why, puts: []any{m}, event: holdfast.VolumeMoving,
		Text: fmt.Sprintf("%s volume %s from node %s to %s", verb, strings.Join(m.Volumes, ", "), p.snap.NodeName(m.From), strings.TrimPrefix(p.destination(m), "node ")),
	}
}

// destination names where m takes its volumes.
func (p *planner) destination(m *holdfast.Move) string {
	switch m.Kind {
	case holdfast.MoveToReplicated:
		return "replicated storage"
	case holdfast.MoveToLocal:
		return "local storage"
	}
	return "node " + p.snap.NodeName(m.To)
}

func (p *planner) startMove(m *holdfast.Move, why string) Action {
	a := p.moveAction(m, why, "move")
	a.allocates = true // so that two requests cannot both start a move of one volume
	return a
}

func (p *planner) failMove(m holdfast.Move, why string) Action {
	m.Phase, m.Reason, m.Ended = holdfast.MoveFailed, why, p.now
	a := p.moveAction(&m, why, "give up moving")
	a.event = holdfast.VolumeMoveFailed
	return a
}

// moves advances all moves. It needs a full pass, and runs before the services are planned. Those see the phase of the snapshot, so
// a move never starts finishing in a plan that creates one of its replicas.
func (p *planner) moves() {
	var old []any
	for _, m := range p.snap.Moves.All("") {
		if m.Active() {
			p.unsettled = true
			p.advanceMove(*m)
		} else if p.now.Sub(m.Ended) > keptMoves {
			old = append(old, m)
		}
	}
	p.deleteRecords(old, "move records", "they ended a while ago")
}

func (p *planner) advanceMove(m holdfast.Move) {
	users := slices.DeleteFunc(slices.Clone(p.all), func(r *replica) bool {
		return r.ended() || len(intersect(VolumesOf(p.snap, r.Replica), m.Volumes)) == 0
	})
	was, progress := m, p.progressOfMove(&m)
	switch {
	case progress.failure != "":
		p.add(p.failMove(m, progress.failure))
	case m.Phase == holdfast.MoveCopying && progress.copied:
		if m.Reason = p.awaitUsers(&m, users); m.Reason == "" {
			m.Phase, m.Stopped = holdfast.MoveStopping, p.now
		}
	case m.Phase == holdfast.MoveStopping && len(users) == 0:
		m.Phase = holdfast.MoveFinishing
	case m.Phase == holdfast.MoveStopping:
		for _, r := range users {
			if w := p.reconcilerOf(r); w != nil && r.alive() && !p.isJob(r) {
				w.stopForMove(r, &m)
			}
		}
	case m.Phase == holdfast.MoveFinishing && progress.finished:
		p.completeMove(m)
	}
	if m.Phase != was.Phase || m.Reason != was.Reason {
		a := p.moveAction(&m, string(m.Phase), "keep moving")
		a.Quiet, a.event = true, ""
		p.add(a)
	}
}

// lateClientDrain is how long a move waits for clients that were not counted yet when it began to stop their server.
const lateClientDrain = 2 * time.Second

// stopForMove stops r, whose clients m has already waited for.
func (w *serviceReconciler) stopForMove(r *replica, m *holdfast.Move) {
	w.stopFor(r, "its volume moves to "+w.destination(m), w.svc.Release)
	if limit := w.now.Add(lateClientDrain); r.DrainUntil.After(limit) {
		r.DrainUntil = limit
	}
}

// moveProgress is what a move has achieved. failure says why it cannot go on, or is "".
type moveProgress struct {
	copied, finished bool
	failure          string
}

func (p *planner) progressOfMove(m *holdfast.Move) moveProgress {
	for _, node := range []string{m.From, m.To} {
		if at := p.at(node); at.node == nil || at.status.Dead() || at.removed {
			return moveProgress{failure: "node " + p.snap.NodeName(node) + " is dead or removed"}
		}
	}
	if m.Kind != holdfast.MoveFiles {
		return p.replicatedProgress(m)
	}
	return moveProgress{m.Report.Copied, len(m.Report.Snapshots) > 0, p.whyMoveFails(m)}
}

// whyMoveFails returns why a move of files cannot go on, or "".
func (p *planner) whyMoveFails(m *holdfast.Move) string {
	for _, volume := range m.Volumes {
		if h, ok := p.snap.VolumeBindings.Get(volume); !ok || h.Node != m.From || h.Since.After(m.Started) || p.snap.DatabaseIn(volume) != nil {
			return "volume " + volume + " was removed, recovered or replicated meanwhile"
		}
		if len(m.Report.Snapshots) > 0 && m.Report.Snapshots[volume] == "" {
			return "volume " + volume + " did not arrive"
		}
	}
	if p.at(m.To).status.Drained {
		return "node " + p.snap.NodeName(m.To) + " was drained meanwhile"
	}
	if m.Report.Copied && p.at(m.To).status.Liveness != holdfast.Suspect { // a deployment may have changed what the services need
		volumes, services := p.colocated(m.Volumes[0], m.From)
		if slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(m.Volumes, v) }) {
			return "its services have mounted another volume meanwhile: move it again"
		}
		if _, err := p.moveTarget(services, m.From, m.To); err != nil {
			return err.Error()
		}
	}
	return m.Report.Error
}

// awaitUsers returns what a move waits for before it stops users: a job, a match, or clients. It returns "" if nothing.
func (p *planner) awaitUsers(m *holdfast.Move, users []*replica) (waits string) {
	for _, r := range users {
		if state := r.game().State; state == holdfast.GameReserved || state == holdfast.GameAllocated || p.snap.Holders(r.App)[r.ID] != nil {
			return "the matches of " + r.Service + " to end (holdfast fleet release ends one)"
		}
		w := p.reconcilerOf(r)
		if p.isJob(r) {
			waits = "job " + r.Service + " to finish"
		} else if w != nil && p.snap.Clients(r.ID) > 0 && w.awaitClients(r, "its volume moves") {
			waits = "the clients of " + r.Service + " to leave (holdfast service disconnect " + r.Service + " ends the wait)"
		} else if w != nil && m.Kind != holdfast.MoveFiles && !w.drainDeadline(r).IsZero() && !p.due(m.Started.Add(lateClientDrain)) {
			waits = "the clients of " + r.Service + " to be counted" // it may have had nothing to copy
		}
	}
	return waits
}

// reconcilerOf returns a reconciler for r's service, or nil if that is being removed.
func (p *planner) reconcilerOf(r *replica) *serviceReconciler {
	if s, ok := p.snap.Services.Get(store.ServiceKey(r.App, r.Service)); ok && !s.Removing {
		if w := p.reconcilerFor(s); w.loadTarget() {
			return w
		}
	}
	return nil
}

// completeMove binds the volumes to their new node, in the transaction that ends the move.
func (p *planner) completeMove(m holdfast.Move) {
	m.Phase, m.Reason, m.Ended = holdfast.MoveDone, "", p.now
	a := p.moveAction(&m, "all data has arrived", "finish moving")
	a.event, a.depends = holdfast.VolumeMoved, []any{&holdfast.NodeStatus{Node: m.To}}
	for _, volume := range m.Volumes {
		was, _ := p.snap.VolumeBindings.Get(volume)
		next := holdfast.VolumeBinding{Volume: volume, Node: m.To, Since: p.now, Epoch: nextEpoch(p.snap, was), Snapshot: m.Report.Snapshots[volume]}
		switch m.Kind {
		case holdfast.MoveSwitchover: // the binding has followed the primary
			continue
		case holdfast.MoveToReplicated:
			next.ID, next.Replicated = was.ID, true
		case holdfast.MoveToLocal:
			next.ID, next.Epoch = was.ID, was.Epoch
		}
		a.puts = append(a.puts, &next)
	}
	p.add(a)
}

// moveOf returns the active move of a volume that replicas of rel mount, or nil. It prefers one that excludes them.
func (p *planner) moveOf(rel *holdfast.Release) (found *holdfast.Move) {
	if rel == nil || p.snap.Moves.Len() == 0 {
		return nil
	}
	for _, volume := range localData(p.snap, rel.App, &rel.Spec).Volumes {
		if m := p.snap.MoveOf(volume); m != nil && (found == nil || m.Exclusive()) {
			found = m
		}
	}
	return found
}

// runningOn counts the replicas of svc that should run on a node.
func (p *planner) runningOn(svc *holdfast.Service, node string) (n int) {
	for _, r := range p.snap.Replicas.All(svc.App + "-" + svc.Name + "-") {
		if r.App == svc.App && r.Service == svc.Name && r.Node == node && r.Desired == holdfast.Run && !p.observe(p.snap, r).ended() {
			n++
		}
	}
	return n
}
