package recovery

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// StatusPath is where every node serves its PeerStatus to members, as JSON.
const StatusPath = "/cluster/status"

const (
	// StatusReadTimeout is how long a node may try to reach a quorum before it reports its status.
	StatusReadTimeout = 1500 * time.Millisecond
	// StatusTimeout is how long to wait for a node's status.
	StatusTimeout = 2 * StatusReadTimeout
	maxStatus     = 1 << 10
)

// PeerStatus is a node's report to a member that cannot rely on the cluster state, as before a recovery.
type PeerStatus struct {
	Quorum   bool   `json:"quorum"`             // a quorum has just confirmed a read of this node
	Applied  uint64 `json:"applied,omitempty"`  // index of the last Raft entry that it has applied; 0 on a worker
	DiskFull bool   `json:"diskFull,omitempty"` // as the leader, it would refuse writes
}

// AskPeers returns, by node ID, the status of the other nodes in snap that respond within 3 s.
func AskPeers(ctx context.Context, creds *cluster.Credentials, snap *store.Snapshot) map[string]PeerStatus {
	addresses := map[string]string{}
	for id, n := range snap.Nodes.All("") {
		if id != creds.Identity().ID && n.Port != 0 && !snap.Removed(id) {
			addresses[id] = netip.AddrPortFrom(n.Address, n.Port).String()
		}
	}
	dialer := cluster.Dialer{Credentials: creds, Address: func(id string) (string, error) { return addresses[id], nil }}
	client := &http.Client{Transport: dialer.Transport(), Timeout: StatusTimeout}
	defer client.CloseIdleConnections()
	var (
		asking sync.WaitGroup
		mu     sync.Mutex
		peers  = map[string]PeerStatus{}
	)
	for id := range addresses {
		asking.Go(func() {
			if status, err := AskPeer(ctx, client, id); err == nil {
				mu.Lock()
				defer mu.Unlock()
				peers[id] = status
			}
		})
	}
	asking.Wait()
	return peers
}

// AskPeer returns the status of the node with that ID. client must use a cluster.Dialer's transport.
func AskPeer(ctx context.Context, client *http.Client, id string) (status PeerStatus, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+id+StatusPath, nil)
	if err != nil {
		return status, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return status, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return status, fmt.Errorf("node %s: %s", id, resp.Status)
	}
	err = json.NewDecoder(io.LimitReader(resp.Body, maxStatus)).Decode(&status)
	return status, err
}

// CheckPeers returns ErrConflict if the peers show that a recovery from a member with the state snap, and that applied index, would
// split the cluster or discard writes that a running member has.
func CheckPeers(snap *store.Snapshot, applied uint64, peers map[string]PeerStatus) error {
	newest := ""
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if peers[id].Quorum {
			return holdfast.Errorf(holdfast.ErrConflict, "node %s still reaches a quorum, so this node is only partitioned and a recovery would split the cluster: "+
				"repair the network, or switch the other members off", snap.NodeName(id))
		}
		if peers[id].Applied > applied {
			newest, applied = id, peers[id].Applied
		}
	}
	if newest != "" {
		return holdfast.Errorf(holdfast.ErrConflict, "member %s is running and has newer state than this node: run the recovery there, or switch it off to discard that state",
			snap.NodeName(newest))
	}
	return nil
}
