package daemon

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/agent/backup"
	"github.com/holdfast/holdfast/internal/cluster"
	policy "github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// Streams of the cluster's listener.
const (
	storeStream = "store"
	etcdPaths   = "/raft /members /version /lease /downgrade"
)

// Membership is this node's place in its cluster: who it is, whom it trusts, where others reach it. It is open before
// the store is, because the store of a member needs the others.
type Membership struct {
	cfg    Config
	id     string
	dir    string
	addr   netip.AddrPort // where others reach this node
	creds  *cluster.Credentials
	dialer *cluster.Dialer
	roster savedRoster

	endorsed sync.Map // by endorsedKey, the revision of the roster that its endorsement was verified by

	authorityMu sync.Mutex // held to change the authority's files
	renewMu     sync.Mutex // held to renew the certificate

	backend     atomic.Pointer[backend] // nil on a node that follows members
	listener    *cluster.Listener
	status      http.HandlerFunc             // serves recovery.StatusPath
	lastMembers map[string]string            // what updateMembersFile wrote; its goroutine's alone
	peers       atomic.Pointer[http.Handler] // of the engine, for other members
	api         atomic.Pointer[http.Handler] // for nodes: about what is on this one
	users       atomic.Pointer[http.Handler] // for users: about all nodes
	images      atomic.Pointer[http.Handler]
	unrouted    atomic.Pointer[http.Handler]
	snapshots   atomic.Pointer[http.Handler]
	state       atomic.Pointer[store.Store]
	engine      atomic.Pointer[etcd.Engine] // nil where the holder is none
	hearing
}

// backend is the state as a member has it: its own engine, or the external etcd.
type backend interface {
	store.KV
	HasLeader() bool
}

func (b *Membership) setBackend(h backend) { b.backend.Store(&h) }

// HoldsState reports whether this node is a member.
func (b *Membership) HoldsState() bool { return b.backend.Load() != nil }

func (cfg Config) clusterDir() string { return cfg.dir("cluster") }

// openCluster reads who this node is; one that is nobody yet joins the cluster that it was told of, or founds one.
func (d *process) openCluster(ctx context.Context) error {
	b := &Membership{cfg: d.cfg, id: d.node.ID, dir: d.cfg.clusterDir(), status: d.servePeerStatus}
	var err error
	if b.addr, err = d.cfg.advertised(); err != nil {
		return err
	}
	if b.creds, err = b.enroll(ctx); err != nil {
		return err
	}
	if err := d.cfg.installGatewayKey(); err != nil {
		return err
	}
	if err := b.roster.load(b.dir); err != nil {
		return err
	}
	if err := b.renewOwn(ctx); err != nil {
		return err
	}
	if err := b.checkStateLocation(); err != nil {
		return err
	}
	b.dialer = &cluster.Dialer{Credentials: b.creds, Address: b.address}
	d.node.Address, d.node.Port = b.addr.Addr(), b.addr.Port()
	d.cluster = b
	d.peerTransport = b.dialer.Transport()
	var streams errgroup.Group
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.onClose(func() error {
		b.yieldSessions()
		stop()
		return streams.Wait()
	})
	door, err := server.Listen(d.cfg.OutboundSocket())
	if err != nil {
		return fmt.Errorf("listen for the session store: %w", err)
	}
	streams.Go(func() error { return b.serveSessionDoor(serving, door) })
	if d.cfg.Listen == "off" {
		return nil
	}
	listen := func() (net.Listener, error) { return cluster.Listening.Listen(serving, "tcp", d.cfg.Listen) }
	first, err := listen() // others may call as soon as this node is known
	if err != nil && !errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("listen for other nodes (--listen): %w", err)
	}
	b.listener = b.newListener()
	streams.Go(func() error { b.FollowRoster(serving); return nil })
	streams.Go(func() error { b.PresentEndorsements(serving); return nil })
	without := api.Problem{
		What:   "no other node and no remote CLI reaches this one",
		Advice: "end the program that has the address, or run the agent with another --listen",
	}
	streams.Go(func() error {
		if first != nil {
			return b.listener.Serve(serving, first)
		}
		err := d.keepServing(serving, without, listen, func(l net.Listener) error { return b.listener.Serve(serving, l) })
		if serving.Err() != nil {
			return nil
		}
		return err
	})
	return nil
}

// enroll returns the credentials that this node has or gets.
func (b *Membership) enroll(ctx context.Context) (*cluster.Credentials, error) {
	creds, err := cluster.ReadCredentials(b.dir)
	switch {
	case err == nil && b.cfg.Join != "":
		return creds, b.checkSameCluster(creds)
	case err == nil, !errors.Is(err, holdfast.ErrNotFound):
		return creds, err
	case b.cfg.Join != "":
		if creds, err = b.join(ctx); err != nil {
			return nil, errors.Join(err, b.cfg.wasRemoved())
		}
		return creds, os.RemoveAll(b.cfg.removedFile())
	}
	if err := b.cfg.wasRemoved(); err != nil {
		return nil, err
	}
	return b.bootstrap()
}

// checkSameCluster permits flags of a join that has been done; one to another cluster is refused.
func (b *Membership) checkSameCluster(creds *cluster.Credentials) error {
	token, err := cluster.ParseToken(b.cfg.Token)
	if err != nil {
		return err
	}
	if known, err := creds.EverTrusted(); err != nil || slices.Contains(known, token.Fingerprint) {
		return err
	}
	return holdfast.Errorf(holdfast.ErrConflict, "this node is in a cluster already, not in the one of the token: to let it change, stop its apps and its agent, remove %s and %s, and join again",
		b.dir, b.cfg.dir("etcd"))
}

// bootstrap makes a cluster of this node alone.
func (b *Membership) bootstrap() (*cluster.Credentials, error) {
	authority, err := cluster.ReadAuthority(b.dir)
	if errors.Is(err, holdfast.ErrNotFound) {
		if authority, err = cluster.NewAuthority(strings.ToLower(rand.Text()[:12]), time.Now()); err == nil {
			err = cluster.SaveAuthority(b.dir, authority)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := cluster.EnsureGatewayKey(b.dir); err != nil {
		return nil, err
	}
	id := cluster.Identity{Cluster: authority.Fingerprint()[:16], Kind: cluster.NodeKind, ID: b.id}
	creds, err := authority.Issue(cluster.Grant{Identity: id, Member: true, Now: time.Now()})
	if err != nil {
		return nil, err
	}
	return creds, creds.Save(b.dir)
}

func (b *Membership) join(ctx context.Context) (*cluster.Credentials, error) {
	if etcd.Exists(b.cfg.dir("etcd")) {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "this node has state of its own in %s: to let it join a cluster, stop its apps and its agent, remove that directory, and join again", b.cfg.dir("etcd"))
	}
	token, err := cluster.ParseToken(b.cfg.Token)
	if err != nil {
		return nil, fmt.Errorf("--token: %w", err)
	}
	req := cluster.JoinRequest{Kind: cluster.NodeKind, ID: b.id, Name: b.cfg.NodeName, Version: Version, External: b.cfg.external()}
	creds, answer, err := cluster.Join(ctx, b.cfg.Join, token, req, time.Now)
	if err != nil {
		return nil, err
	}
	if answer.Warning != "" {
		b.cfg.Log.Warn("joined the cluster; " + answer.Warning)
	}
	if err := b.saveMembers(answer.Members); err != nil {
		return nil, err
	}
	if err := cluster.SaveGatewayKey(b.dir, answer.GatewayKey); err != nil {
		return nil, err
	}
	if err := durable.Write(b.usedTokenFile(), []byte(token.ID)); err != nil {
		return nil, err
	}
	return creds, creds.Save(b.dir)
}

// newListener answers other nodes: the store's streams, the engine's peers, the API, and who wants to join.
func (b *Membership) newListener() *cluster.Listener {
	return &cluster.Listener{
		Credentials: b.creds, Admit: b.admit, Log: b.cfg.Log,
		Streams: map[string]func(context.Context, *cluster.Conn){
			storeStream: b.serveStore, pulseStream: b.servePulse, loadStream: b.serveLoads, takenStream: b.serveTaken,
			host.PeerStream: b.serveSessionPeer, host.ClientStream: b.serveSessionClient,
		},
		HTTP: http.HandlerFunc(b.serveHTTP),
		Join: cluster.WithEndorsements(cluster.JoinHandler(func() cluster.Hello {
			return cluster.Hello{Cluster: b.creds.Identity().Cluster, Version: Version, Now: time.Now()}
		}, b), b.acceptEndorsements),
	}
}

// admit refuses whom the state does not know or knows as removed. Until the state is open it goes by the roster.
func (b *Membership) admit(id cluster.Identity) error {
	state := b.state.Load()
	if state == nil && b.roster.get().Admits(id) || b.isEndorsed(id) {
		return nil
	}
	if state == nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the agent starts: it does not know %s yet", id)
	}
	a, _ := state.Snapshot().Admissions.Get(id.Key())
	return cluster.Admitted(a, id)
}

// IsMember reports whether a node holds the state.
func (b *Membership) IsMember(id cluster.Identity) bool {
	state := b.state.Load()
	if state == nil {
		return b.roster.get().IsMember(id)
	}
	return id.Kind == cluster.NodeKind && state.Snapshot().Standing(id.ID).Role == holdfast.RoleMember
}

func (b *Membership) serveHTTP(w http.ResponseWriter, r *http.Request) {
	peer, _ := cluster.PeerOf(r.Context())
	first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	handler := b.api.Load()
	switch {
	case peer.Kind == cluster.UserKind && !b.HoldsState():
		server.Refuse(w, holdfast.Errorf(holdfast.ErrUnavailable, "this node holds no state and serves no users: ask a member: %s", strings.Join(b.MemberAddresses(), ", ")))
		return
	case peer.Kind == cluster.UserKind:
		handler = b.users.Load()
	case r.URL.Path == memberPath:
		b.serveMember(w, r, peer)
		return
	case r.URL.Path == rotationKeyPath, r.URL.Path == rotationDonePath:
		b.serveRotation(w, r, peer)
		return
	case r.URL.Path == rosterPath:
		b.serveRoster(w)
		return
	case r.URL.Path == recovery.StatusPath && b.IsMember(peer):
		b.status(w, r)
		return
	case r.URL.Path == renewPath:
		b.serveRenewal(w, r, peer)
		return
	case "/"+first == imagesPath && peer.Kind == cluster.NodeKind:
		handler = b.images.Load()
	case "/"+first == unroutedPath && peer.Kind == cluster.NodeKind:
		handler = b.unrouted.Load()
	case "/"+first == backup.Path && peer.Kind == cluster.NodeKind:
		handler = b.snapshots.Load()
	case strings.Contains(etcdPaths+" ", "/"+first+" "):
		if handler = b.peers.Load(); !b.isRaftPeer(peer) {
			b.refuseRaft(w, r, peer)
			return
		}
	case !b.IsMember(peer):
		b.cfg.Log.Warn("refused a request", "peer", peer.String(), "path", r.URL.Path)
		http.Error(w, "a node that holds no state may not ask this", http.StatusForbidden)
		return
	}
	if handler == nil {
		server.Refuse(w, holdfast.Errorf(holdfast.ErrUnavailable, "the agent starts; ask again"))
		return
	}
	(*handler).ServeHTTP(w, r)
}

// PeerNode is the ID of the node that asks.
func PeerNode(r *http.Request) string {
	peer, _ := cluster.PeerOf(r.Context())
	return peer.ID
}

// serveStore lets a node without a copy of the state follow it, as far as it concerns it.
func (b *Membership) serveStore(ctx context.Context, conn *cluster.Conn) {
	held, state := b.backend.Load(), b.state.Load()
	if held == nil || state == nil || conn.Peer.Kind != cluster.NodeKind {
		return
	}
	view := store.NodeView{
		KV: *held, Node: conn.Peer.ID, Snapshot: state.Snapshot, Gateway: gatewayWrites, Shorten: outline,
		SharedFile: func(name string) bool { return strings.HasPrefix(name, holdfast.GatewayFile) },
		Backup:     policy.Credible,
		Refused:    func(err error) { b.cfg.Log.Warn("refused a write", "peer", conn.Peer.String(), "err", err) },
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go b.cancelWhenLeaderless(ctx, *held, cancel)
	remote.ServeConn(ctx, conn, view, remote.Access{})
}

// leaderCheckEvery is how long a member without a leader keeps those who follow it: they may find one that has.
const leaderCheckEvery = 2 * time.Second

// cancelWhenLeaderless ends those who follow this member when it has had no leader for some time.
func (b *Membership) cancelWhenLeaderless(ctx context.Context, held backend, end func()) {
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

// dialMember connects to the store of any member.
func (b *Membership) dialMember(ctx context.Context) (net.Conn, error) {
	var failed error
	for _, id := range b.OtherMembers() {
		conn, err := b.dialer.Dial(ctx, id, storeStream)
		if err == nil {
			return conn, nil
		}
		failed = errors.Join(failed, err)
	}
	return nil, cmp.Or(failed, holdfast.Errorf(holdfast.ErrUnavailable, "no member of the cluster is known"))
}

// address is where a node listens, by the state or by what was known before it was there.
func (b *Membership) address(node string) (string, error) {
	if state := b.state.Load(); state != nil {
		if n, ok := state.Snapshot().Nodes.Get(node); ok && n.Port != 0 {
			return netip.AddrPortFrom(n.Address, n.Port).String(), nil
		}
	}
	if addr := b.savedMembers()[node]; addr != "" {
		return addr, nil
	}
	return "", holdfast.Errorf(holdfast.ErrNotFound, "no address of node %s is known", node)
}

// OtherMembers returns the IDs of the other members in the order in which to try them. That is random, so that a member that accepts
// connections but has no quorum is not chosen each time. Dead ones come last: this node's state may be out of date, and one of them
// the only member that is left.
func (b *Membership) OtherMembers() []string {
	var ids, dead []string
	if state := b.state.Load(); state != nil {
		snap := state.Snapshot()
		for id := range snap.Nodes.All("") {
			switch st := snap.Standing(id); {
			case id == b.id || st.Role != holdfast.RoleMember:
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
	for id := range b.savedMembers() {
		if id != b.id {
			ids = append(ids, id)
		}
	}
	return ids
}

func (b *Membership) membersFile() string { return filepath.Join(b.dir, "members.json") }

// saveMembers writes down where members are, for the next start.
func (b *Membership) saveMembers(members map[string]string) error {
	text, err := json.Marshal(members)
	if err != nil {
		return fmt.Errorf("encode members: %w", err)
	}
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		return fmt.Errorf("remember members: %w", err)
	}
	if err := durable.Write(b.membersFile(), text); err != nil {
		return fmt.Errorf("remember members: %w", err)
	}
	return nil
}

// savedMembers is what remember wrote; a file that cannot be read knows nobody.
func (b *Membership) savedMembers() map[string]string {
	text, err := os.ReadFile(b.membersFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		b.cfg.Log.Warn("read members", "err", err)
	}
	members := map[string]string{}
	if len(text) > 0 && json.Unmarshal(text, &members) != nil {
		b.cfg.Log.Warn("read members: not JSON", "file", b.membersFile())
	}
	return members
}

// advertised is where other nodes reach this one: --advertise, the address of --listen, or the one that this machine
// sends from.
func (cfg Config) advertised() (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(cfg.Listen)
	if cfg.Listen == "off" {
		host, port, err = "127.0.0.1", "7443", nil
	}
	if err != nil {
		return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, `--listen %s: want HOST:PORT, :PORT or "off"`, cfg.Listen)
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, "--listen %s: %s is no port", cfg.Listen, port)
	}
	if cfg.Advertise != "" {
		addr, err := netip.ParseAddr(cfg.Advertise)
		if err != nil {
			return netip.AddrPort{}, holdfast.Errorf(holdfast.ErrInvalid, "--advertise %s: want an IP address of this machine that other nodes reach", cfg.Advertise)
		}
		return netip.AddrPortFrom(addr, uint16(number)), nil
	}
	addr, err := netip.ParseAddr(host)
	if err != nil || addr.IsUnspecified() {
		addr = sendingAddress(cfg.Join)
	}
	return netip.AddrPortFrom(addr, uint16(number)), nil
}

// sendingAddress is the address that packets to peer, or else to anywhere, leave from; the first that is not
// loopback's where no route leads there, and loopback's on a machine without network.
func sendingAddress(peer string) netip.Addr {
	conn, err := net.Dial("udp", cmp.Or(peer, "192.0.2.1:9")) // a datagram socket sends nothing by being connected
	if err == nil {
		defer conn.Close()
		if addr := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(); !addr.IsLoopback() {
			return addr
		}
	}
	addrs, _ := net.InterfaceAddrs() // none is an answer, too
	for _, a := range addrs {
		prefix, err := netip.ParsePrefix(a.String())
		if addr := prefix.Addr(); err == nil && addr.Is4() && addr.IsGlobalUnicast() && !prefix.IsSingleIP() {
			return addr
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}

// Info is what the API tells of the cluster. A node that listens for nobody tells no fingerprint.
func (b *Membership) Info() api.ClusterInfo {
	info := api.ClusterInfo{ID: b.creds.Identity().Cluster, Address: b.addr.String(), Member: b.HoldsState(), Etcd: b.cfg.Etcd.URLs}
	if engine := b.engine.Load(); engine != nil {
		for _, m := range engine.Members() {
			if !m.Learner {
				info.Voters++
			}
		}
	}
	if b.listener != nil {
		info.Fingerprint = b.creds.Fingerprint()
	}
	return info
}
