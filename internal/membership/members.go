package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// memberGrant is what a new member receives from an existing one.
type memberGrant struct {
	Join map[string]string `json:"join"` // etcd's initial cluster: peer URLs by name
	Cert []byte            `json:"cert"` // the CA's certificate, PEM
	Key  []byte            `json:"key"`

	Endorsements cluster.Endorsements `json:"endorsements,omitempty"`
}

func (ms *Membership) url() string { return "https://" + ms.addr.String() }

// serveMember adds the requesting node to etcd as a learner and sends it the CA's key. It refuses
// nodes whose desired role is not member.
func (ms *Membership) serveMember(w http.ResponseWriter, r *http.Request, peer cluster.Identity) {
	if ms.state.Load() == nil || !ms.HoldsState() {
		http.Error(w, "this node is not a member", http.StatusServiceUnavailable)
		return
	}
	if !ms.IsMember(peer) {
		ms.cfg.Log.Warn("refused a request for the CA key", "peer", peer.String())
		http.Error(w, "this node has not been selected as a member", http.StatusForbidden)
		return
	}
	s, err := ms.grantFor(r.Context(), ms.engine.Load(), peer)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(s) //nolint:errcheck // the client is gone
}

func (ms *Membership) grantFor(ctx context.Context, engine *etcd.Engine, peer cluster.Identity) (memberGrant, error) {
	node := peer.ID
	authority, err := cluster.ReadAuthority(ms.dir)
	if err != nil {
		return memberGrant{}, err
	}
	s := memberGrant{Join: map[string]string{}}
	s.Cert, s.Key = authority.Encode()
	if engine == nil { // nodes are not part of an external etcd
		return s, nil
	}
	if err := ms.updateRoster(nil); err != nil { // before a quorum can depend on the node
		return memberGrant{}, err
	}
	own, err := cluster.ReadEndorsements(ms.dir)
	if err != nil {
		return memberGrant{}, err
	}
	r := ms.roster.get()
	if !ms.IsMember(peer) { // checked after r was made: the endorsement must be older than any demotion
		return memberGrant{}, holdfast.Errorf(holdfast.ErrConflict, "%s was demoted during the request", peer)
	}
	if s.Endorsements, err = ms.creds.Endorse(own, peer, r.Revision()); err != nil {
		return memberGrant{}, err
	}
	addr, err := ms.address(node)
	if err != nil {
		return memberGrant{}, err
	}
	url := "https://" + addr
	state := ms.State()
	for _, m := range engine.Members() {
		// It was a member and has lost its Raft log and votes, or it has the address of a removed node that etcd still lists.
		if m.Name == node || m.URL == url && state != nil && state.Snapshot().Removed(m.Name) {
			if err := engine.RemoveMember(ctx, m.ID); err != nil {
				return memberGrant{}, err
			}
		}
	}
	if err := engine.AddLearner(ctx, node, url); err != nil {
		return memberGrant{}, err
	}
	for _, m := range engine.Members() {
		name := m.Name
		if m.URL == url {
			name = node
		}
		s.Join[name] = m.URL
	}
	return s, nil
}

// requestMembership prepares this node to start as a member. Afterwards it has the CA's key and a
// member's certificate, and etcd knows it. It returns etcd's initial cluster.
func (ms *Membership) requestMembership(ctx context.Context) (map[string]string, error) {
	text, err := ms.postToMember(ctx, memberPath, struct{}{})
	if err != nil {
		return nil, fmt.Errorf("become a member: %w", err)
	}
	var s memberGrant
	if err := json.Unmarshal(text, &s); err != nil {
		return nil, fmt.Errorf("become a member: %w", err)
	}
	authority, err := cluster.ParseAuthority(s.Cert, s.Key)
	if err != nil {
		return nil, fmt.Errorf("become a member: %w", err)
	}
	if !slices.Contains(ms.creds.Trusted(), authority.Fingerprint()) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "become a member: the CA key belongs to another cluster")
	}
	if err := cluster.SaveAuthority(ms.dir, authority); err != nil {
		return nil, err
	}
	if err := s.Endorsements.Save(ms.dir); err != nil {
		return nil, err
	}
	return s.Join, ms.renew(ctx)
}

// enginePeers returns the peer configuration of this node's etcd member.
func (ms *Membership) enginePeers(join map[string]string) *etcd.Peers {
	file := func(name string) string { return filepath.Join(ms.dir, name) }
	return &etcd.Peers{
		URL: ms.url(), Token: ms.creds.Identity().Cluster, Join: join,
		CertFile: file(cluster.CertFile), KeyFile: file(cluster.KeyFile), RootFile: file(cluster.RootFile), ServerName: cluster.MemberName,
		Serve: func(h http.Handler) { ms.peers.Store(&h) },
	}
}

// FollowRole returns ErrRestart when this worker is promoted to member, and a removal when the node
// is removed.
func (ms *Membership) FollowRole(ctx context.Context) error {
	state := ms.state.Load()
	for snap := state.Snapshot(); ; {
		if a, ok := snap.Principals.Get(ms.creds.Identity().Key()); ok && !a.Removed.IsZero() {
			return removal{removedBy(a)}
		}
		wanted := snap.NodeStatus(ms.id).Role == holdfast.RoleMember
		if wanted && !ms.HoldsState() {
			return ms.becomeMember(ctx)
		}
		var err error
		if snap, err = state.Wait(ctx, snap.Revision); err != nil {
			return err
		}
	}
}

// becomeMember obtains a member's certificate. With it, the next start joins etcd.
func (ms *Membership) becomeMember(ctx context.Context) error {
	return ms.retry(ctx, "become a member", func() error {
		if err := ms.renew(ctx); err != nil {
			return err
		}
		return ErrRestart
	})
}

// ReviewPeers disconnects principals that the state no longer admits, and keeps the saved roster
// and member addresses current.
func (ms *Membership) ReviewPeers(ctx context.Context) error {
	state := ms.state.Load()
	ms.disconnectFormerMembers(ms.rosterOf(state.Snapshot()))
	var admissions store.Table[holdfast.Principal]
	for snap := state.Snapshot(); ; {
		if ms.listener != nil && snap.Principals != admissions {
			ms.listener.Review()
		}
		admissions = snap.Principals
		if err := errors.Join(ms.updateRoster(nil), ms.updateMembersFile(snap)); err != nil {
			ms.cfg.Log.Warn("save member list", "err", err)
		}
		var err error
		if snap, err = state.Wait(ctx, snap.Revision); err != nil {
			return err
		}
	}
}

func (ms *Membership) updateMembersFile(snap *store.Snapshot) error {
	now, before := map[string]string{}, ms.lastMembers
	for id := range snap.Nodes.All("") {
		if addr, err := ms.address(id); err == nil && snap.NodeStatus(id).Role == holdfast.RoleMember {
			now[id] = addr
		}
	}
	if len(now) == 0 || maps.Equal(now, before) {
		return nil
	}
	ms.lastMembers = now
	return ms.saveMembers(now)
}

// renewOwn renews this node's certificate if the node has the CA's key and the certificate is due
// or is not a member's. It runs before the state is opened: the other members would refuse an
// expired certificate, and a worker's certificate would make openKV delete the state.
func (ms *Membership) renewOwn(ctx context.Context) error {
	if _, err := cluster.ReadAuthority(ms.dir); errors.Is(err, holdfast.ErrNotFound) {
		return nil
	}
	if ms.creds.Member() && time.Now().Before(ms.creds.RenewAt()) {
		return nil
	}
	return ms.renew(ctx)
}

// RenewCertificates renews the node's certificate before each expiry, until ctx is done.
func (ms *Membership) RenewCertificates(ctx context.Context) error {
	const again = 10 * time.Minute // retry delay after a failure
	for wait := time.Until(ms.creds.RenewAt()); ; {
		if pause.For(ctx, wait) != nil {
			return context.Cause(ctx)
		}
		err := ms.renew(ctx)
		if wait = time.Until(ms.creds.RenewAt()); err != nil {
			ms.cfg.Log.Warn("renew certificate", "err", err, "renew_at", ms.creds.RenewAt())
		}
		if err != nil || wait <= 0 { // a signer whose clock is behind issues certificates that are due at once
			wait = again
		}
	}
}

// reconcileEvery is how often the leader checks the set of members.
const reconcileEvery = 2 * time.Second

// ReconcileMembers keeps the number of members at the desired count while this node is etcd's
// leader.
func (ms *Membership) ReconcileMembers(ctx context.Context) error {
	engine, state := ms.engine.Load(), ms.state.Load()
	var told string
	var last cluster.MemberChange
	for {
		wait := reconcileEvery
		if leads, _ := engine.Leads(); leads {
			change := cluster.NextMemberChange(ms.candidates(engine, state.Snapshot()), max(ms.cfg.Members, desiredMembers(state.Snapshot())), time.Now())
			var err error
			if change.Do != cluster.RemoveMember || change == last { // delay a removal by one round, so that the node can extend its lease over its restart
				err = ms.apply(ctx, engine, state, change)
			}
			last = change
			if err == nil && change.Do == cluster.PromoteLearner {
				wait = 0
			}
			if text := fmt.Sprint(change, err); err != nil && text != told {
				told = text
				ms.cfg.Log.Warn("change membership", "change", change.String(), "err", err)
			}
		}
		if pause.For(ctx, wait) != nil {
			return context.Cause(ctx)
		}
	}
}

// desiredMembers returns the largest --members of any node, so that the result does not depend on
// which node leads or which are dead. While a member has not reported its setting, the result is at
// least the current number of members.
func desiredMembers(snap *store.Snapshot) (most int) {
	members, silent := 0, false
	for key := range snap.Principals.All(string(cluster.NodeKind) + "/") {
		id := key[len(cluster.NodeKind)+1:]
		if snap.Removed(id) {
			continue
		}
		told := 0
		if n, ok := snap.Nodes.Get(id); ok {
			told = n.Members
		}
		most = max(most, told)
		if snap.NodeStatus(id).Role == holdfast.RoleMember {
			members++
			silent = silent || told == 0
		}
	}
	if silent {
		most = max(most, members)
	}
	return most
}

// candidates returns the cluster's nodes with their etcd status.
func (ms *Membership) candidates(engine *etcd.Engine, snap *store.Snapshot) []cluster.Candidate {
	members := map[string]etcd.Member{}
	for _, m := range engine.Members() {
		if m.Name != "" {
			members[m.Name] = m
		}
		for id := range snap.Nodes.All("") {
			if addr, err := ms.address(id); err == nil && m.Name == "" && m.URL == "https://"+addr {
				members[id] = m
			}
		}
		if m.ID == engine.Self() {
			members[ms.id] = m
		}
	}
	var candidates []cluster.Candidate
	for key, a := range snap.Principals.All(string(cluster.NodeKind) + "/") {
		id := key[len(cluster.NodeKind)+1:]
		node, known := snap.Nodes.Get(id)
		st := snap.NodeStatus(id)
		m, holds := members[id]
		s := cluster.Candidate{
			Node: id, Known: known, Removed: !a.Removed.IsZero(), Wanted: st.Role == holdfast.RoleMember, Pinned: st.Pinned, Dead: st.Dead(), Since: st.Since,
			Engine: m.ID, Voter: holds && !m.Learner, Learner: holds && m.Learner, Leads: holds && m.Leads,
		}
		if known {
			s.Zone = st.Label(node, "zone")
		}
		candidates = append(candidates, s)
	}
	return candidates
}

func (ms *Membership) apply(ctx context.Context, engine *etcd.Engine, state *store.Store, c cluster.MemberChange) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	switch c.Do {
	case cluster.PromoteLearner:
		return engine.Promote(ctx, c.Engine)
	case cluster.RemoveMember:
		return engine.RemoveMember(ctx, c.Engine)
	case cluster.HandOver:
		return engine.HandOver(ctx, c.Engine)
	case cluster.WantMember, cluster.WantWorker:
		role := holdfast.RoleMember
		if c.Do == cluster.WantWorker {
			role = holdfast.RoleWorker
		}
		return state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			st := *snap.NodeStatus(c.Node)
			st.Role = role
			tx.Put(&st)
			tx.Event(holdfast.Event{Type: holdfast.NodeRoleChanged, Node: c.Node, Message: c.String()})
			return nil
		})
	}
	return nil
}

// becomeWorker makes a former member start as a worker next time. It deletes the CA's key and
// obtains a worker's certificate.
func (ms *Membership) becomeWorker(ctx context.Context) error {
	ms.authorityMu.Lock()
	defer ms.authorityMu.Unlock()
	if err := cluster.RemoveAuthority(ms.dir); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return ms.renew(ctx)
}
