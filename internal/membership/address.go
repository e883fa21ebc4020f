package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	mathrand "math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// address returns a node's listening address, from the state or else from the saved members.
func (ms *Membership) address(node string) (string, error) {
	if state := ms.state.Load(); state != nil {
		if n, ok := state.Snapshot().Nodes.Get(node); ok && n.Port != 0 {
			return netip.AddrPortFrom(n.Address, n.Port).String(), nil
		}
	}
	if addr := ms.savedMembers()[node]; addr != "" {
		return addr, nil
	}
	return "", holdfast.Errorf(holdfast.ErrNotFound, "node %s has no known address", node)
}

// OtherMembers returns the IDs of the other members in the order in which to try them. The order is
// random, so that a member that accepts connections but has no quorum is not chosen every time.
// Dead members come last but are included: this node's state may be stale, and one of them may be
// the only member left.
func (ms *Membership) OtherMembers() []string {
	var ids, dead []string
	if state := ms.state.Load(); state != nil {
		snap := state.Snapshot()
		for id := range snap.Nodes.All("") {
			switch st := snap.NodeStatus(id); {
			case id == ms.id || st.Role != holdfast.RoleMember:
			case st.Dead():
				dead = append(dead, id)
			default:
				ids = append(ids, id)
			}
		}
	}
	mathrand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	if ids = append(ids, dead...); len(ids) > 0 {
		return ids
	}
	for id := range ms.savedMembers() {
		if id != ms.id {
			ids = append(ids, id)
		}
	}
	return ids
}

func (ms *Membership) membersFile() string { return filepath.Join(ms.dir, "members.json") }

// saveMembers saves the members' addresses for the next start.
func (ms *Membership) saveMembers(members map[string]string) error {
	text, err := json.Marshal(members)
	if err != nil {
		return fmt.Errorf("encode members: %w", err)
	}
	if err := os.MkdirAll(ms.dir, 0o700); err != nil {
		return fmt.Errorf("save member list: %w", err)
	}
	if err := durable.Write(ms.membersFile(), text); err != nil {
		return fmt.Errorf("save member list: %w", err)
	}
	return nil
}

// savedMembers returns what saveMembers wrote. An unreadable file counts as empty.
func (ms *Membership) savedMembers() map[string]string {
	text, err := os.ReadFile(ms.membersFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		ms.cfg.Log.Warn("read members", "err", err)
	}
	members := map[string]string{}
	if len(text) > 0 && json.Unmarshal(text, &members) != nil {
		ms.cfg.Log.Warn("read members: not JSON", "file", ms.membersFile())
	}
	return members
}

// MemberAddresses returns the sorted addresses of the other members.
func (ms *Membership) MemberAddresses() []string {
	var out []string
	for _, id := range ms.OtherMembers() {
		if addr, err := ms.address(id); err == nil {
			out = append(out, addr)
		}
	}
	slices.Sort(out)
	return out
}

// Addr returns the address at which other nodes reach this one.
func (ms *Membership) Addr() netip.AddrPort { return ms.addr }

// Readdress saves new addresses of members, given by node ID, for the next start. The store must be
// closed.
func (ms *Membership) Readdress(addresses map[string]string) error {
	members := ms.savedMembers()
	maps.Copy(members, addresses)
	if err := ms.saveMembers(members); err != nil || !etcd.Exists(ms.cfg.EtcdDir()) {
		return err
	}
	urls := map[string]string{}
	for id, addr := range addresses {
		urls[id] = "https://" + addr
	}
	return etcd.SetPeerURLs(ms.cfg.EtcdDir(), urls)
}

// ForgetPeers removes the saved epoch, member addresses and roster, which a recovery or restore
// makes invalid.
func (cfg Config) ForgetPeers() error {
	dir := cfg.ClusterDir()
	return errors.Join(os.RemoveAll(cfg.EpochFile), os.RemoveAll(filepath.Join(dir, "members.json")), os.RemoveAll(filepath.Join(dir, cluster.RosterFile)))
}
