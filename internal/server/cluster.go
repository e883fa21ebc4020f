package server

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/rotation"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeCluster() {
	const tag = "cluster"
	handle(s, operation("GET /v1/cluster", "get-cluster", tag, "Get the cluster and its nodes"), s.clusterView)
	handle(s, operation("POST /v1/tokens", "make-token", tag, "Create a single-use join token"), s.makeToken)
	handle(s, operation("GET /v1/nodes/{node}", "get-node", tag, "Get a node"), func(_ context.Context, in *NodePath) (api.NodeView, error) {
		snap := s.cfg.State.Snapshot()
		n, err := findNode(snap, in.Node)
		if err != nil {
			return api.NodeView{}, err
		}
		return viewNode(snap, n), nil
	})
	handle(s, operation("DELETE /v1/nodes/{node}", "remove-node", tag, "Remove a node and revoke its certificate"), s.removeNode)
	handle(s, operation("POST /v1/nodes/{node}/kill", "kill-node", tag, "Simulate a node failure; the node restarts by itself"), s.killNode)
	s.routeRotation(tag)
	s.routeBuilds(tag)
	handle(s, operation("POST /v1/nodes/{node}/labels", "label-node", tag, "Set node labels; an empty value deletes a label"), s.labelNode)
	handle(s, operation("POST /v1/nodes/{node}/drain", "drain-node", tag, "Move a node's replicas away and schedule no new ones"), s.drainNode)
	for _, v := range []struct {
		name, summary string
		change        func(*holdfast.NodeStatus) string
	}{
		{"undrain", "Allow scheduling on a drained node", func(st *holdfast.NodeStatus) string {
			st.Drained, st.DrainAt = false, time.Time{}
			return "accepts replicas again"
		}},
		{"promote", "Make a node a member", func(st *holdfast.NodeStatus) string {
			st.Role, st.Pinned = holdfast.RoleMember, true
			return "will become a member"
		}},
		{"demote", "Make a node a worker", func(st *holdfast.NodeStatus) string {
			st.Role, st.Pinned = holdfast.RoleWorker, true
			return "will become a worker"
		}},
	} {
		handle(s, operation("POST /v1/nodes/{node}/"+v.name, v.name+"-node", tag, v.summary), s.onNode(v.change))
	}
}

// NodePath holds the path parameter that names a node, by name or ID.
type NodePath struct {
	Node string `path:"node" maxLength:"255" doc:"Name or ID of the node"`
}

func (s *Server) clusterView(context.Context, *struct{}) (api.ClusterView, error) {
	snap := s.cfg.State.Snapshot()
	v := api.ClusterView{ClusterInfo: s.cfg.Cluster(), Nodes: []api.NodeView{}, Stale: s.stale()}
	_, v.DisksFull = s.disksFull()
	if v.Stale == nil {
		v.Leader, _ = snap.Leader("control")
	}
	for _, n := range snap.Nodes.All("") {
		if !snap.Removed(n.ID) {
			v.Nodes = append(v.Nodes, viewNode(snap, n))
		}
	}
	if len(v.Nodes) == 2 {
		v.Warning = "two nodes: the cluster loses quorum if its only member fails; add a third node"
	}
	return v, nil
}

func viewNode(snap *store.Snapshot, n *holdfast.Node) api.NodeView {
	v := api.NodeView{Node: *n, Status: *snap.NodeStatus(n.ID)}
	for _, r := range snap.Replicas.All("") {
		if r.Node != n.ID || viewReplica(snap, r).Status.State.Ended() {
			continue
		}
		if v.Replicas++; plan.NeedsNode(snap, r) {
			v.Immovable = append(v.Immovable, r.ID)
		}
	}
	return v
}

func principal(node string) string { return cluster.Identity{Kind: cluster.NodeKind, ID: node}.Key() }

// findNode looks up a node by ID or name. A node that has joined but never reported has only its ID and name. Removed
// nodes are not found.
func findNode(snap *store.Snapshot, ref string) (*holdfast.Node, error) {
	for id, n := range snap.Nodes.All("") {
		if (id == ref || n.Name == ref) && !snap.Removed(id) {
			return n, nil
		}
	}
	for key, a := range snap.Principals.All(principal("")) {
		id := strings.TrimPrefix(key, principal(""))
		if _, known := snap.Nodes.Get(id); !known && (id == ref || a.Name == ref) && a.Removed.IsZero() {
			return &holdfast.Node{ID: id, Name: a.Name}, nil
		}
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "no node named %s; `holdfast node ls` lists them", ref)
}

// onNode updates a node's status in the cluster and returns its view.
func (s *Server) onNode(change func(*holdfast.NodeStatus) string) func(context.Context, *NodePath) (api.NodeView, error) {
	return func(ctx context.Context, in *NodePath) (api.NodeView, error) {
		return s.changeNode(ctx, in.Node, func(snap *store.Snapshot, _ *store.Tx, st *holdfast.NodeStatus) (string, error) {
			role, pinned := st.Role, st.Pinned
			what := change(st)
			if st.Role != role && len(s.cfg.Cluster().Etcd) > 0 {
				return "", holdfast.Errorf(holdfast.ErrConflict, "the cluster state is in an external etcd: a node is a member if it joined with --etcd")
			}
			if st.Role == holdfast.RoleWorker && (st.Role != role || st.Pinned != pinned) {
				return what, checkOtherMember(snap, st.Node)
			}
			return what, nil
		})
	}
}

// checkOtherMember returns ErrConflict if no other node is a member or could become one.
func checkOtherMember(snap *store.Snapshot, node string) error {
	for id := range snap.Nodes.All("") {
		if st := snap.NodeStatus(id); id != node && !snap.Removed(id) && !st.Dead() && (st.Role == holdfast.RoleMember || !st.Pinned) {
			return nil
		}
	}
	name := snap.NodeName(node)
	return holdfast.Errorf(holdfast.ErrConflict, "no other live node can replace %s as a member: `holdfast node promote` one, or add another machine (`holdfast cluster token`)", name)
}

// checkQuorumWithout returns ErrConflict if removing a live member would lose quorum. Unlike a demoted member, it would be
// gone before another replaced it.
func checkQuorumWithout(snap *store.Snapshot, node string) error {
	members, others := 0, 0
	for id := range snap.Nodes.All("") {
		st := snap.NodeStatus(id)
		if st.Role != holdfast.RoleMember || snap.Removed(id) {
			continue
		}
		if members++; id != node && !st.Dead() {
			others++
		}
	}
	if st := snap.NodeStatus(node); st.Role != holdfast.RoleMember || st.Dead() || 2*others > members {
		return nil
	}
	name := snap.NodeName(node)
	return holdfast.Errorf(holdfast.ErrConflict, "node %s is a member, and the cluster would lose quorum without it: run `holdfast node demote %s` first", name, name)
}

func (s *Server) changeNode(ctx context.Context, ref string, change func(*store.Snapshot, *store.Tx, *holdfast.NodeStatus) (string, error)) (api.NodeView, error) {
	var n *holdfast.Node
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) (err error) {
		if n, err = findNode(snap, ref); err != nil {
			return err
		}
		st := *snap.NodeStatus(n.ID)
		st.Labels = maps.Clone(st.Labels)
		what, err := change(snap, tx, &st)
		if err != nil {
			return err
		}
		tx.Put(&st)
		tx.Event(holdfast.Event{Type: holdfast.NodeChanged, Node: n.ID, Message: fmt.Sprintf("node %s %s", n.Name, what)})
		return nil
	})
	if err != nil {
		return api.NodeView{}, err
	}
	snap := s.cfg.State.Snapshot()
	if now, ok := snap.Nodes.Get(n.ID); ok {
		n = now
	}
	return viewNode(snap, n), nil
}

type labelInput struct {
	NodePath
	Body map[string]string
}

func (s *Server) labelNode(ctx context.Context, in *labelInput) (api.NodeView, error) {
	if address := in.Body[holdfast.PublicAddressLabel]; address != "" && net.ParseIP(address) == nil && !validate.Hostname(address) {
		return api.NodeView{}, holdfast.Errorf(holdfast.ErrInvalid, "label %s=%q: want an IP address or a host name", holdfast.PublicAddressLabel, address)
	}
	return s.changeNode(ctx, in.Node, func(snap *store.Snapshot, tx *store.Tx, st *holdfast.NodeStatus) (string, error) {
		if n, ok := snap.Nodes.Get(st.Node); ok && st.Role == holdfast.RoleWorker { // it cannot remove the labels that it joined with
			next := *n
			next.Labels = maps.Clone(n.Labels)
			maps.DeleteFunc(next.Labels, func(key, _ string) bool { v, given := in.Body[key]; return given && v == "" })
			if len(next.Labels) < len(n.Labels) {
				tx.Put(&next)
			}
		}
		if st.Labels == nil {
			st.Labels = map[string]string{}
		}
		for k, v := range in.Body {
			if st.Labels[k] = v; v == "" {
				delete(st.Labels, k)
			}
		}
		return "has new labels", nil
	})
}

type removeNodeInput struct {
	NodePath
	Force bool `query:"force" doc:"Remove it even if sessions depend on it, or if it is alive and has replicas; they are rescheduled once it is declared dead"`
}

// removeNode revokes a node's certificate, which orphans its replicas.
func (s *Server) removeNode(ctx context.Context, in *removeNodeInput) (api.NodeView, error) {
	if !in.Force {
		s.awaitSessionMove(ctx, in.Node)
	}
	return s.changeNode(ctx, in.Node, func(snap *store.Snapshot, tx *store.Tx, st *holdfast.NodeStatus) (string, error) {
		name := snap.NodeName(st.Node)
		if v := viewNode(snap, &holdfast.Node{ID: st.Node}); v.Replicas > 0 && !st.Dead() && !in.Force {
			return "", holdfast.Errorf(holdfast.ErrConflict, "node %s is alive and has %d replicas: run `holdfast node drain %s` first, or use --force", name, v.Replicas, name)
		}
		a, ok := snap.Principals.Get(principal(st.Node))
		if !ok || st.Node == s.cfg.Info().Node {
			return "", holdfast.Errorf(holdfast.ErrConflict, "node %s is serving this request: remove it from another node", name)
		}
		if err := checkQuorumWithout(snap, st.Node); err != nil && len(s.cfg.Cluster().Etcd) == 0 {
			return "", err
		}
		if err := checkSessionsWithout(snap, st.Node); err != nil && !in.Force {
			return "", err
		}
		tx.RevokeSessionReplicas(func(node string) bool { return node == st.Node })
		gone := *a
		gone.Removed, gone.By = tx.Now(), callerIn(ctx).who
		tx.Put(&gone)
		st.Role, st.Drained = holdfast.RoleWorker, true // liveness reports decide whether it may still run replicas that must not run twice
		return "was removed from the cluster", nil
	})
}

type tokenInput struct {
	Body api.TokenRequest
}

const tokenLife = time.Hour

// probeJoiner checks that this node can open a TCP connection to a machine that is about to join.
func probeJoiner(ctx context.Context, address string) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "probe %q: want IP:PORT", address)
	}
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return holdfast.Errorf(holdfast.ErrConflict, "the cluster cannot connect to the machine: %v; allow TCP port %d between the machines in their firewalls", err, to.Port())
	}
	return conn.Close()
}

func (s *Server) makeToken(ctx context.Context, in *tokenInput) (api.TokenView, error) {
	info := s.cfg.Cluster()
	if info.Fingerprint == "" {
		return api.TokenView{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent does not listen for other nodes (--listen off)")
	}
	if in.Body.Probe != "" {
		if err := probeJoiner(ctx, in.Body.Probe); err != nil {
			return api.TokenView{}, err
		}
	}
	life := tokenLife
	if in.Body.TTL > 0 {
		life = time.Duration(in.Body.TTL) * time.Second
	}
	token := cluster.NewToken(info.Fingerprint)
	v := api.TokenView{Token: token.String(), Address: info.Address}
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if err := rotation.Exclude(snap, tx); err != nil {
			return err
		}
		v.Expires = tx.Now().Add(life)
		tx.Put(&holdfast.Token{ID: token.ID, Hash: token.Hash(), Role: in.Body.Role, Created: tx.Now(), By: callerIn(ctx).who, Expires: v.Expires})
		for _, old := range snap.Tokens.All("") {
			if tx.Now().Sub(old.Expires) > 30*24*time.Hour {
				tx.Delete(old)
			}
		}
		tx.Event(holdfast.Event{Type: holdfast.TokenMade, Message: fmt.Sprintf("join token %s was created by %s, valid until %s", token.ID, callerIn(ctx).who, v.Expires.UTC().Format(time.RFC3339))})
		return nil
	})
	if snap := s.cfg.State.Snapshot(); snap.Nodes.Len() == 1 {
		v.Warning = "with this node there will be two nodes: the cluster loses quorum if its only member fails; add a third node"
	}
	return v, err
}
