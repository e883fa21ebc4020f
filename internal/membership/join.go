package membership

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Requests from nodes to members, outside the API.
const (
	memberPath  = "/cluster/member" // become a member
	renewPath   = "/cluster/renew"  // renew a certificate
	maxRequest  = 64 << 10
	maxResponse = 4 << 20
)

// Join implements cluster.Registrar: it redeems the token and admits the joiner in one transaction.
func (ms *Membership) Join(ctx context.Context, req cluster.JoinRequest) (cluster.JoinResponse, error) {
	state := ms.state.Load()
	authority, err := cluster.ReadAuthority(ms.dir)
	if state == nil || errors.Is(err, holdfast.ErrNotFound) {
		return cluster.JoinResponse{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and cannot admit nodes; join through a member: %s", strings.Join(ms.MemberAddresses(), ", "))
	}
	if err != nil {
		return cluster.JoinResponse{}, err
	}
	token, err := cluster.ParseToken(req.Token)
	if err != nil {
		return cluster.JoinResponse{}, err
	}
	if err := skew.Check(req.Version, ms.cfg.Version); err != nil {
		return cluster.JoinResponse{}, err
	}
	if req.External && !ms.cfg.external() {
		return cluster.JoinResponse{}, holdfast.Errorf(holdfast.ErrInvalid, "this cluster does not use an external etcd: join without --etcd")
	}
	if n := skew.TooFar(req.Version, state.Snapshot(), req.ID); n != nil {
		return cluster.JoinResponse{}, skew.Check(req.Version, n.Version)
	}
	answer := cluster.JoinResponse{Root: authority.Certificate(), Members: map[string]string{}}
	id := cluster.Identity{Cluster: ms.creds.Identity().Cluster, Kind: req.Kind, ID: req.ID}
	if answer.Certificate, err = authority.Sign(req.Request, cluster.Grant{Identity: id, Member: req.External, Now: time.Now()}); err != nil {
		return cluster.JoinResponse{}, err
	}
	keyDigest, _, err := cluster.ReadGrant(answer.Certificate)
	if err != nil {
		return cluster.JoinResponse{}, err
	}
	if req.Kind == cluster.NodeKind {
		if answer.GatewayKey, err = cluster.ReadGatewayKey(ms.dir); err != nil {
			return cluster.JoinResponse{}, err
		}
	}
	err = state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		record, _ := snap.Tokens.Get(token.ID)
		if err := token.Check(record, tx.Now()); err != nil {
			return err
		}
		answer.Role = record.Role
		return recordJoin(snap, tx, req, keyDigest, *record)
	})
	if err != nil {
		ms.cfg.Log.Warn("refused a join", "name", req.Name, "err", err)
		return cluster.JoinResponse{}, err
	}
	snap := state.Snapshot()
	for node := range snap.Nodes.All("") {
		if addr, err := ms.address(node); err == nil && snap.NodeStatus(node).Role == holdfast.RoleMember {
			answer.Members[node] = addr
		}
	}
	answer.Warning = pairWarning(snap)
	return answer, nil
}

// recordJoin records the joiner as part of the cluster. It returns ErrConflict if the ID or the
// name is in use. A node that was admitted but never got the response may join again with another
// token.
func recordJoin(snap *store.Snapshot, tx *store.Tx, req cluster.JoinRequest, keyDigest string, record holdfast.Token) error {
	id := cluster.Identity{Kind: req.Kind, ID: req.ID}
	if record.Role.ForUsers() != (req.Kind == cluster.UserKind) {
		return holdfast.Errorf(holdfast.ErrInvalid, "the token is for %s, not for a %s: create one with `holdfast cluster token`", record.Role, req.Kind)
	}
	if req.External && record.Role == holdfast.RoleWorker {
		return holdfast.Errorf(holdfast.ErrInvalid, "the token is for a worker: join without --etcd, or create a token without --role worker")
	}
	for key, a := range snap.Principals.All(string(req.Kind) + "/") {
		name := a.Name
		if n, ok := snap.Nodes.Get(strings.TrimPrefix(key, string(cluster.NodeKind)+"/")); ok {
			name = n.Name // the node may have been renamed since it joined
		}
		if name == req.Name && a.Identity != id.Key() && a.Removed.IsZero() {
			return holdfast.Errorf(holdfast.ErrConflict, "a %s named %s is already in the cluster (%s): choose another name with --node, or remove it with `holdfast node rm %s`", req.Kind, req.Name, a.Identity, req.Name)
		}
	}
	_, arrived := snap.Nodes.Get(req.ID)
	old, known := snap.Principals.Get(id.Key())
	back := known && !old.Removed.IsZero()
	if known && !back && (arrived || req.Kind == cluster.UserKind) {
		return holdfast.Errorf(holdfast.ErrConflict, "%s is already in the cluster: if this machine was copied from it, remove its data directory; if it lost its certificate, run `holdfast node rm %s` first", id, old.Name)
	}
	record.Used, record.UsedBy = tx.Now(), req.Name
	tx.Put(&record)
	tx.Put(&holdfast.Principal{Identity: id.Key(), Name: req.Name, Role: record.Role, Apps: record.Apps, Since: tx.Now(), Token: record.ID, KeyDigest: keyDigest})
	if req.Kind == cluster.NodeKind {
		st := *snap.NodeStatus(req.ID)
		st.Role, st.Pinned = cmp.Or(record.Role, holdfast.RoleWorker), record.Role != ""
		if req.External {
			st.Role = holdfast.RoleMember
		}
		if back {
			st.Drained = false
		}
		tx.Put(&st)
		if n, ok := snap.Nodes.Get(req.ID); ok { // a worker could not change these itself
			again := *n
			again.Name, again.Arch = req.Name, ""
			tx.Put(&again)
		}
	}
	tx.Event(holdfast.Event{Type: holdfast.IdentityAdmitted, Node: nodeOf(id), Message: fmt.Sprintf("%s %s joined with a token created by %s", req.Kind, req.Name, record.By)})
	return nil
}

func nodeOf(id cluster.Identity) string {
	if id.Kind == cluster.NodeKind {
		return id.ID
	}
	return ""
}

// admitFounder registers the first node of a cluster in the state.
func (ms *Membership) admitFounder(ctx context.Context) error {
	key := ms.creds.Identity().Key()
	return ms.state.Load().Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if _, known := snap.Principals.Get(key); !known {
			if ms.cfg.external() {
				if err := ms.checkNoOtherCluster(snap, tx); err != nil {
					return err
				}
			}
			tx.Put(&holdfast.Principal{Identity: key, Name: ms.cfg.NodeName, Role: holdfast.RoleMember, Since: tx.Now(), KeyDigest: ms.creds.Identity().KeyDigest})
		}
		if st := *snap.NodeStatus(ms.id); st.Role == "" {
			st.Role = holdfast.RoleMember
			tx.Put(&st)
		}
		return nil
	})
}

// pairWarning returns a warning if the cluster has exactly two nodes.
func pairWarning(snap *store.Snapshot) string {
	nodes := 0
	for _, a := range snap.Principals.All(string(cluster.NodeKind) + "/") {
		if a.Removed.IsZero() {
			nodes++
		}
	}
	if nodes != 2 {
		return ""
	}
	return "two nodes: the cluster loses quorum if its only member fails; replicas would keep running, but no changes could be made. Add a third node."
}

// renewal is the request for a new certificate, sent before the old one expires or after a change
// of role.
type renewal struct {
	Request []byte `json:"request"`
}

func (ms *Membership) serveRenewal(w http.ResponseWriter, r *http.Request, peer cluster.Identity) {
	if ms.state.Load() == nil {
		http.Error(w, "the agent is starting and cannot check roles yet", http.StatusServiceUnavailable)
		return
	}
	var ask renewal
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&ask); err != nil {
		http.Error(w, "read request: "+err.Error(), http.StatusBadRequest)
		return
	}
	cert, err := ms.sign(ask.Request, peer)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Write(cert) //nolint:errcheck // the client is gone
}

// sign signs a certificate with the CA's key. A node that has the key signs itself a member's
// certificate whatever its desired role, because its next start depends on the certificate. It
// stays a member until it deletes the key.
func (ms *Membership) sign(request []byte, id cluster.Identity) ([]byte, error) {
	authority, err := cluster.ReadAuthority(ms.dir)
	if err != nil {
		return nil, err
	}
	member := id == ms.creds.Identity() || ms.IsMember(id)
	return authority.Sign(request, cluster.Grant{Identity: id, Member: member, Now: time.Now()})
}

// renew replaces this node's certificate. Members sign their own.
func (ms *Membership) renew(ctx context.Context) error {
	ms.renewMu.Lock()
	defer ms.renewMu.Unlock()
	csr, err := ms.creds.Request()
	if err != nil {
		return err
	}
	cert, err := ms.sign(csr, ms.creds.Identity())
	if errors.Is(err, holdfast.ErrNotFound) {
		cert, err = ms.postToMember(ctx, renewPath, renewal{Request: csr})
	}
	if err != nil {
		return fmt.Errorf("renew certificate: %w", err)
	}
	return ms.creds.Renew(cert)
}

// postToMember posts to each member in turn, and returns the first successful response.
func (ms *Membership) postToMember(ctx context.Context, path string, in any) ([]byte, error) {
	body, err := json.Marshal(in)
	if err != nil {
		return nil, fmt.Errorf("encode request: %w", err)
	}
	client := &http.Client{Transport: ms.dialer.Transport(), Timeout: 20 * time.Second}
	defer client.CloseIdleConnections()
	failed := holdfast.Errorf(holdfast.ErrUnavailable, "no cluster member is known")
	for _, id := range ms.OtherMembers() {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+id+path, bytes.NewReader(body))
		if err != nil {
			return nil, fmt.Errorf("create request: %w", err)
		}
		resp, err := client.Do(req)
		if err != nil {
			failed = err
			continue
		}
		text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
		resp.Body.Close()
		if err == nil && resp.StatusCode == http.StatusOK {
			return text, nil
		}
		failed = holdfast.Errorf(holdfast.ErrUnavailable, "member %s: %s: %s", id, resp.Status, text)
	}
	return nil, failed
}
