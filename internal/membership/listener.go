package membership

import (
	"context"
	"encoding/json"
	"maps"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// EnableListener prepares the listener for other nodes and remote users, with handlers for streams
// by name. Call it at most once, before OpenStore and any loop. A node that does not call it
// accepts no connections.
func (ms *Membership) EnableListener(streams map[string]func(context.Context, *cluster.Conn)) {
	ms.streams = streams
	ms.listener = ms.newListener()
}

// Serve accepts connections on l until ctx is done. It needs EnableListener.
func (ms *Membership) Serve(ctx context.Context, l net.Listener) error {
	return ms.listener.Serve(ctx, l)
}

// Handle sets the handler of one of Config.NodePaths. Until then requests for it fail with
// ErrUnavailable.
func (ms *Membership) Handle(path string, h http.Handler) { ms.routes[path].Store(&h) }

// HandleMembers sets the API that members may call, which covers this node only.
func (ms *Membership) HandleMembers(h http.Handler) { ms.api.Store(&h) }

// HandleUsers sets the API that remote users may call, which covers all nodes.
func (ms *Membership) HandleUsers(h http.Handler) { ms.users.Store(&h) }

// The stream that serves the state to workers, and the paths of etcd's peer traffic.
const (
	storeStream = "store"
	etcdPaths   = "/raft /members /version /lease /downgrade"
)

// newListener returns the listener for streams, etcd's peer traffic, the API and join requests.
func (ms *Membership) newListener() *cluster.Listener {
	streams := map[string]func(context.Context, *cluster.Conn){storeStream: ms.serveStore}
	maps.Copy(streams, ms.streams)
	return &cluster.Listener{
		Credentials: ms.creds, Admit: ms.admit, Log: ms.cfg.Log,
		Streams: streams,
		HTTP:    http.HandlerFunc(ms.serveHTTP),
		Join: cluster.WithEndorsements(cluster.JoinHandler(func() cluster.Hello {
			return cluster.Hello{Cluster: ms.creds.Identity().Cluster, Version: ms.cfg.Version, Now: time.Now()}
		}, ms), ms.acceptEndorsements),
	}
}

// admit refuses unknown and removed principals. Until the state is open it uses the saved roster.
func (ms *Membership) admit(id cluster.Identity) error {
	state := ms.state.Load()
	if state == nil && ms.roster.get().Admits(id) || ms.isEndorsed(id) {
		return nil
	}
	if state == nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the agent is starting and does not know %s yet", id)
	}
	a, _ := state.Snapshot().Principals.Get(id.Key())
	return cluster.Admitted(a, id)
}

func (ms *Membership) serveHTTP(w http.ResponseWriter, r *http.Request) {
	peer, _ := cluster.PeerOf(r.Context())
	first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	handler := ms.api.Load()
	switch {
	case peer.Kind == cluster.UserKind && !ms.HoldsState() && r.URL.Path != api.MetricsPath:
		server.Refuse(w, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and does not serve users: connect to a member: %s", strings.Join(ms.MemberAddresses(), ", ")))
		return
	case peer.Kind == cluster.UserKind:
		handler = ms.users.Load()
	case r.URL.Path == memberPath:
		ms.serveMember(w, r, peer)
		return
	case r.URL.Path == rotationKeyPath, r.URL.Path == rotationDonePath:
		ms.serveRotation(w, r, peer)
		return
	case r.URL.Path == rosterPath:
		ms.serveRoster(w)
		return
	case r.URL.Path == recovery.StatusPath && ms.IsMember(peer):
		ms.servePeerStatus(w, r)
		return
	case r.URL.Path == renewPath:
		ms.serveRenewal(w, r, peer)
		return
	case ms.routes["/"+first] != nil && peer.Kind == cluster.NodeKind:
		handler = ms.routes["/"+first].Load()
	case strings.Contains(etcdPaths+" ", "/"+first+" "):
		if handler = ms.peers.Load(); !ms.isRaftPeer(peer) {
			ms.refuseRaft(w, r, peer)
			return
		}
	case !ms.IsMember(peer):
		ms.cfg.Log.Warn("refused a request", "peer", peer.String(), "path", r.URL.Path)
		http.Error(w, "a worker may not make this request", http.StatusForbidden)
		return
	}
	if handler == nil {
		server.Refuse(w, holdfast.Errorf(holdfast.ErrUnavailable, "the agent is starting; try again"))
		return
	}
	(*handler).ServeHTTP(w, r)
}

// PeerNode returns the ID of the node that sent r.
func PeerNode(r *http.Request) string {
	peer, _ := cluster.PeerOf(r.Context())
	return peer.ID
}

// serveStore serves a worker its view of the state.
func (ms *Membership) serveStore(ctx context.Context, conn *cluster.Conn) {
	held, state := ms.backend.Load(), ms.state.Load()
	if held == nil || state == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	view := ms.cfg.WorkerView(*held, conn.Peer.ID, state.Snapshot)
	view.Refused = func(err error) { ms.cfg.Log.Warn("refused a write", "peer", conn.Peer.String(), "err", err) }
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go ms.cancelWhenLeaderless(ctx, *held, cancel)
	remote.ServeConn(ctx, conn, ms.fullDisks.Announce(view), remote.Access{})
}

// leaderCheckEvery is how often a member that serves a worker checks that it has a leader.
const leaderCheckEvery = 2 * time.Second

// cancelWhenLeaderless calls end after two checks in a row without a leader. The worker can then
// find a member that has one.
func (ms *Membership) cancelWhenLeaderless(ctx context.Context, held backend, end func()) {
	ticker := time.NewTicker(leaderCheckEvery)
	defer ticker.Stop()
	for missed := 0; missed < 2; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if missed++; held.HasLeader() {
			missed = 0
		}
	}
	end()
}

// servePeerStatus serves recovery.StatusPath, also while the agent waits for a quorum.
func (ms *Membership) servePeerStatus(w http.ResponseWriter, r *http.Request) {
	var status recovery.PeerStatus
	if engine := ms.booted.Load(); engine != nil {
		status.Applied, status.DiskFull = engine.Applied(), engine.DiskFull()
	}
	if ms.state.Load() != nil {
		ctx, cancel := context.WithTimeout(r.Context(), recovery.StatusReadTimeout)
		defer cancel()
		status.Quorum = ms.ReadQuorum(ctx) == nil
	}
	json.NewEncoder(w).Encode(status) //nolint:errcheck // the client is gone
}

// DisconnectUsersWhenStale closes remote users' connections whenever the node loses quorum, until
// ctx is done. Without quorum the node would not learn that a user was removed.
func (ms *Membership) DisconnectUsersWhenStale(ctx context.Context, quorum *recovery.Monitor) {
	for was := false; ms.listener != nil && pause.For(ctx, pause.Aligned(time.Second)) == nil; {
		_, stale := quorum.Stale()
		if stale && !was {
			ms.listener.Disconnect(func(id cluster.Identity) error {
				if id.Kind == cluster.UserKind {
					return recovery.ErrNoQuorum
				}
				return nil
			})
		}
		was = stale
	}
}
