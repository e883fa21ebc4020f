package membership

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rosterPath is where a starting member asks for the current roster.
const rosterPath = "/cluster/roster"

// savedRoster is the roster as it is on disk. The zero value is empty.
type savedRoster struct {
	writing sync.Mutex
	current atomic.Pointer[cluster.Roster]
}

func (s *savedRoster) get() cluster.Roster {
	if r := s.current.Load(); r != nil {
		return *r
	}
	return nil
}

func (s *savedRoster) load(dir string) error {
	r, err := cluster.ReadRoster(dir)
	s.current.Store(&r)
	return err
}

// rosterOf lists the nodes that snap admits. A demoted node counts as a member until etcd has
// removed it: a quorum may need it.
func (ms *Membership) rosterOf(snap *store.Snapshot) cluster.Roster {
	inEtcd := map[string]bool{}
	if engine := ms.engine.Load(); engine != nil {
		for _, m := range engine.Members() {
			inEtcd[m.Name] = true
		}
	}
	const prefix = string(cluster.NodeKind) + "/"
	r, revision := cluster.Roster{}, snap.NodesRevision()
	for key, a := range snap.Principals.All(prefix) {
		if id := strings.TrimPrefix(key, prefix); a.Removed.IsZero() {
			r[id] = cluster.RosterEntry{KeyDigest: a.KeyDigest, Member: inEtcd[id] || snap.NodeStatus(id).Role == holdfast.RoleMember, Revision: revision}
		}
	}
	return r
}

// isRaftPeer reports whether id may exchange etcd's peer traffic with this node. A demoted node may
// until etcd has removed it: that removal can need its vote.
func (ms *Membership) isRaftPeer(id cluster.Identity) bool {
	return ms.IsMember(id) || ms.isEndorsed(id) || ms.currentRoster().IsMember(id)
}

// refuseRaft refuses a request for etcd's peer traffic. etcd treats 403 as its removal, and its
// agent then deletes the Raft log. This node may just be stale, so a member's certificate gets 403
// only if etcd has recorded that removal.
func (ms *Membership) refuseRaft(w http.ResponseWriter, r *http.Request, peer cluster.Identity) {
	ms.cfg.Log.Warn("refused an etcd peer request", "peer", peer.String(), "path", r.URL.Path)
	status := http.StatusForbidden
	if engine := ms.engine.Load(); peer.Member && (engine == nil || !engine.SenderIsRemoved(r)) {
		status = http.StatusServiceUnavailable
	}
	http.Error(w, "for members only", status)
}

// updateRoster saves the state's roster or, while the state is not open, the one that was fetched.
func (ms *Membership) updateRoster(fetched cluster.Roster) error {
	ms.roster.writing.Lock()
	defer ms.roster.writing.Unlock()
	r := fetched
	if state := ms.state.Load(); state != nil {
		r = ms.rosterOf(state.Snapshot())
	}
	if maps.Equal(r, ms.roster.get()) {
		return nil
	}
	if err := r.Save(ms.dir); err != nil {
		return err
	}
	ms.roster.current.Store(&r)
	return nil
}

// FollowRoster fetches the roster from other members until the state is open or ctx is done. The
// current leader may have become a member while this node was off.
func (ms *Membership) FollowRoster(ctx context.Context) {
	for ms.creds.Member() && ms.state.Load() == nil {
		var r cluster.Roster
		text, err := ms.postToMember(ctx, rosterPath, struct{}{})
		if err == nil {
			err = json.Unmarshal(text, &r)
		}
		if err == nil {
			err = ms.updateRoster(r)
		}
		if err != nil {
			ms.cfg.Log.Debug("fetch the list of nodes", "err", err)
		} else {
			ms.disconnectFormerMembers(r)
		}
		if pause.For(ctx, time.Second) != nil {
			return
		}
	}
}

// disconnectFormerMembers closes connections that a stale roster admitted as a member's.
func (ms *Membership) disconnectFormerMembers(r cluster.Roster) {
	if ms.listener == nil {
		return
	}
	ms.listener.Disconnect(func(id cluster.Identity) error {
		if id.Member && !r.IsMember(id) {
			return errors.New("it is no longer a member")
		}
		return nil
	})
}

func (ms *Membership) serveRoster(w http.ResponseWriter) {
	state, held := ms.state.Load(), ms.backend.Load()
	if state == nil || held != nil && !(*held).HasLeader() {
		http.Error(w, "this node has no current state", http.StatusServiceUnavailable)
		return
	}
	json.NewEncoder(w).Encode(ms.rosterOf(state.Snapshot())) //nolint:errcheck // the client is gone
}
