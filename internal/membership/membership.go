// Package membership manages a node's place in its cluster: joining and leaving, its certificate,
// its role as member or worker, its connection to the cluster state, and the listener for other
// nodes and remote users.
//
// A change of role or of trusted CAs takes effect by a restart of the agent: the loops here return
// ErrRestart.
package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Membership.
type Config struct {
	NodeID, NodeName string
	Version          string // of this build
	DataDir          string
	// EpochFile and SessionDir belong to the node's life in one cluster. Leave removes the first,
	// and keeps a copy of the second if a recovery superseded the cluster.
	EpochFile, SessionDir string
	// Join is the address of a member to join at, and Token the join token. Both are empty to
	// bootstrap a cluster.
	Join, Token string
	Members     int           // how many members the cluster should have
	Etcd        etcd.External // holds the state if it has URLs
	// NodePaths are the first path elements, such as "/images", that any node may request. See
	// Handle.
	NodePaths []string
	// WorkerView restricts the state to what a worker may read and write.
	WorkerView func(kv store.KV, node string, snapshot func() *store.Snapshot) store.NodeView
	// Enrolled is called by Open as soon as the node has its credentials.
	Enrolled func() error
	Now      func() time.Time // of events; default time.Now
	Log      *slog.Logger
}

func (cfg Config) dir(name string) string { return filepath.Join(cfg.DataDir, name) }

// ClusterDir returns the directory of the node's credentials and of what it has saved about its
// cluster.
func (cfg Config) ClusterDir() string { return cfg.dir("cluster") }

// EtcdDir returns the directory of the node's etcd member.
func (cfg Config) EtcdDir() string { return cfg.dir("etcd") }

// Membership is this node's place in its cluster: its identity, the CAs that it trusts, and its
// address. It is opened before the store, because a member's store needs the other members.
type Membership struct {
	cfg    Config
	id     string
	dir    string
	addr   netip.AddrPort // where others reach this node
	creds  *cluster.Credentials
	dialer *cluster.Dialer
	roster savedRoster

	fullDisks recovery.FullDisks

	endorsed sync.Map // by endorsedKey, the roster revision against which the endorsement was verified

	authorityMu sync.Mutex // held to change the CA's files
	renewMu     sync.Mutex // held to renew the certificate

	backend     atomic.Pointer[backend] // nil on a worker
	listener    *cluster.Listener
	streams     map[string]func(context.Context, *cluster.Conn) // served beside the store's
	lastMembers map[string]string                               // last written by updateMembersFile; only ReviewPeers uses it
	peers       atomic.Pointer[http.Handler]                    // etcd's peer traffic
	api         atomic.Pointer[http.Handler]                    // the API for members, about this node
	users       atomic.Pointer[http.Handler]                    // the API for users, about all nodes
	routes      map[string]*atomic.Pointer[http.Handler]        // by Config.NodePaths
	state       atomic.Pointer[store.Store]
	engine      atomic.Pointer[etcd.Engine] // nil on a worker and with an external etcd
	booted      atomic.Pointer[etcd.Engine] // engine, also before it has a quorum

	// OpenStore sets these before it sets state.
	kv         store.KV
	encrypted  *encryptedBackend  // kv, on a member
	stopFollow context.CancelFunc // stops the watch of state; nil until kv is open
}

// Open reads the node's credentials. A node without any joins the cluster at cfg.Join, or
// bootstraps a new one. addr is where other nodes reach this one.
func Open(ctx context.Context, cfg Config, addr netip.AddrPort) (*Membership, error) {
	ms := &Membership{cfg: cfg, id: cfg.NodeID, dir: cfg.ClusterDir(), addr: addr, routes: map[string]*atomic.Pointer[http.Handler]{}}
	for _, path := range cfg.NodePaths {
		ms.routes[path] = new(atomic.Pointer[http.Handler])
	}
	var err error
	if ms.creds, err = ms.enroll(ctx); err != nil {
		return nil, err
	}
	if err := cfg.Enrolled(); err != nil {
		return nil, err
	}
	if err := ms.roster.load(ms.dir); err != nil {
		return nil, err
	}
	if err := ms.renewOwn(ctx); err != nil {
		return nil, err
	}
	if err := ms.checkStateLocation(); err != nil {
		return nil, err
	}
	ms.dialer = &cluster.Dialer{Credentials: ms.creds, Address: ms.address}
	return ms, nil
}

// Config returns the configuration that ms was opened with.
func (ms *Membership) Config() Config { return ms.cfg }

// Credentials returns the node's certificate and key.
func (ms *Membership) Credentials() *cluster.Credentials { return ms.creds }

// Dialer returns the dialer for other nodes.
func (ms *Membership) Dialer() *cluster.Dialer { return ms.dialer }

// HoldsState reports whether this node is a member.
func (ms *Membership) HoldsState() bool { return ms.backend.Load() != nil }

// IsMember reports whether id is a member. Until the state is open it uses the saved roster.
func (ms *Membership) IsMember(id cluster.Identity) bool {
	state := ms.state.Load()
	if state == nil {
		return ms.roster.get().IsMember(id)
	}
	return id.Kind == cluster.NodeKind && state.Snapshot().NodeStatus(id.ID).Role == holdfast.RoleMember
}

// Info describes the cluster for the API. The fingerprint is empty if the node has no listener.
func (ms *Membership) Info() api.ClusterInfo {
	info := api.ClusterInfo{ID: ms.creds.Identity().Cluster, Address: ms.addr.String(), Member: ms.HoldsState(), Etcd: ms.cfg.Etcd.URLs}
	if engine := ms.engine.Load(); engine != nil {
		for _, m := range engine.Members() {
			if !m.Learner {
				info.Voters++
			}
		}
	}
	if ms.listener != nil {
		info.Fingerprint = ms.creds.Fingerprint()
	}
	return info
}

// enroll returns the node's credentials. It joins or bootstraps a cluster if there are none.
func (ms *Membership) enroll(ctx context.Context) (*cluster.Credentials, error) {
	creds, err := cluster.ReadCredentials(ms.dir)
	switch {
	case err == nil && ms.cfg.Join != "":
		return creds, ms.checkSameCluster(creds)
	case err == nil, !errors.Is(err, holdfast.ErrNotFound):
		return creds, err
	case ms.cfg.Join != "":
		if creds, err = ms.join(ctx); err != nil {
			return nil, errors.Join(err, ms.cfg.wasRemoved())
		}
		return creds, os.RemoveAll(ms.cfg.removedFile())
	}
	if err := ms.cfg.wasRemoved(); err != nil {
		return nil, err
	}
	return ms.bootstrap()
}

// checkSameCluster allows --join on a node that has joined already, unless the token is for another
// cluster.
func (ms *Membership) checkSameCluster(creds *cluster.Credentials) error {
	token, err := cluster.ParseToken(ms.cfg.Token)
	if err != nil {
		return err
	}
	if known, err := creds.EverTrusted(); err != nil || slices.Contains(known, token.Fingerprint) {
		return err
	}
	return holdfast.Errorf(holdfast.ErrConflict, "this node already belongs to a different cluster than the token: to move it, stop its apps and its agent, remove %s and %s, and join again",
		ms.dir, ms.cfg.EtcdDir())
}

// bootstrap creates a new cluster with this node as its only member.
func (ms *Membership) bootstrap() (*cluster.Credentials, error) {
	authority, err := cluster.ReadAuthority(ms.dir)
	if errors.Is(err, holdfast.ErrNotFound) {
		if authority, err = cluster.NewAuthority(strings.ToLower(rand.Text()[:12]), time.Now()); err == nil {
			err = cluster.SaveAuthority(ms.dir, authority)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := cluster.EnsureGatewayKey(ms.dir); err != nil {
		return nil, err
	}
	id := cluster.Identity{Cluster: authority.Fingerprint()[:16], Kind: cluster.NodeKind, ID: ms.id}
	creds, err := authority.Issue(cluster.Grant{Identity: id, Member: true, Now: time.Now()})
	if err != nil {
		return nil, err
	}
	return creds, creds.Save(ms.dir)
}

func (ms *Membership) join(ctx context.Context) (*cluster.Credentials, error) {
	if etcd.Exists(ms.cfg.EtcdDir()) {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "this node has its own cluster state in %s: to join another cluster, stop its apps and its agent, remove that directory, and join again", ms.cfg.EtcdDir())
	}
	token, err := cluster.ParseToken(ms.cfg.Token)
	if err != nil {
		return nil, fmt.Errorf("--token: %w", err)
	}
	req := cluster.JoinRequest{Kind: cluster.NodeKind, ID: ms.id, Name: ms.cfg.NodeName, Version: ms.cfg.Version, External: ms.cfg.external()}
	creds, answer, err := cluster.Join(ctx, ms.cfg.Join, token, req, time.Now)
	if err != nil {
		return nil, err
	}
	if answer.Warning != "" {
		ms.cfg.Log.Warn("joined the cluster; " + answer.Warning)
	}
	if err := ms.saveMembers(answer.Members); err != nil {
		return nil, err
	}
	if err := cluster.SaveGatewayKey(ms.dir, answer.GatewayKey); err != nil {
		return nil, err
	}
	if err := durable.Write(ms.usedTokenFile(), []byte(token.ID)); err != nil {
		return nil, err
	}
	return creds, creds.Save(ms.dir)
}

// ErrRestart means that the node's role or credentials have changed and the agent has to restart.
// Containers keep running.
var ErrRestart = errors.New("the node's role has changed")

// Restart is an ErrRestart with a reason. The agent stops its loops and starts them again in the
// same process.
type Restart struct {
	Reason  string
	Between func() error // runs while everything is closed; may be nil
}

func (r *Restart) Error() string { return r.Reason }

func (r *Restart) Unwrap() error { return ErrRestart }

// retry calls f once a second until it succeeds, returns ErrRestart or a removal, or ctx is done.
// It logs the first error.
func (ms *Membership) retry(ctx context.Context, what string, f func() error) error {
	for first := true; ; first = false {
		err := f()
		if err == nil || errors.Is(err, ErrRestart) || IsRemoval(err) {
			return err
		}
		if first {
			ms.cfg.Log.Warn(what, "err", err)
		}
		if pause.For(ctx, time.Second) != nil {
			return errors.Join(context.Cause(ctx), err)
		}
	}
}
