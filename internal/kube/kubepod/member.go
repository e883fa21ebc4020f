package kubepod

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/agent/lease"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/control"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/image/manager"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/engine"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/membership/peer"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// member holds the components of a member's container for one run. A change of its role or of the cluster's CA starts another.
type member struct {
	pod
	peer.Peer
	node    holdfast.Node
	state   *store.Store
	images  *manager.Manager
	engine  *engine.Engine
	reasons control.Reasons
}

// runMember runs the member until ctx is done.
func (p pod) runMember(ctx context.Context) error {
	held, err := datadir.Lock(render.DataDir)
	if err != nil {
		return err
	}
	defer held.Close()
	node, err := p.describe()
	if err != nil {
		return err
	}
	if err := p.gateway().MakeHome(); err != nil {
		return err
	}
	for {
		enrollment, err := p.awaitEnrollment(ctx)
		if err != nil {
			return err
		}
		cfg := membership.Config{
			NodeID: node.ID, NodeName: node.Name, Version: p.version, DataDir: render.DataDir, SessionDir: p.sessions().Dir(),
			EpochFile: filepath.Join(render.RunDir, "epoch.json"), Join: enrollment.Join, Token: enrollment.Token, Members: node.Members,
			NodePaths: []string{manager.PeerPath}, WorkerView: stateview.Worker, Log: p.log,
		}
		cfg.Enrolled = func() error { return p.gateway().InstallKey(cfg.ClusterDir()) }
		switch err = (&member{pod: p, node: node}).run(ctx, cfg); {
		case membership.IsRemoval(err): // it waits to be enrolled again
			err = cfg.Leave(err)
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, membership.ErrRestart):
			p.log.Info("restart the member", "why", err)
			r, ok := errors.AsType[*membership.Restart](err)
			if err = nil; ok && r.Between != nil {
				err = r.Between()
			}
		}
		if err != nil {
			return err
		}
	}
}

// describe returns the member's node record.
func (p pod) describe() (holdfast.Node, error) {
	name, _ := os.Hostname()
	ordinal, err := strconv.Atoi(strings.TrimPrefix(name, render.Name+"-"))
	if err != nil || ordinal < 0 || ordinal >= len(p.Members) {
		return holdfast.Node{}, holdfast.Errorf(holdfast.ErrInvalid, "pod %s is not one of the installation's %d members: use holdfast kube install --members", name, len(p.Members))
	}
	id, err := datadir.NodeID(render.DataDir)
	return holdfast.Node{
		ID: id, Name: name, Address: p.Members[ordinal], Port: render.ClusterPort, Pod: true, Gateway: true, HTTP: p.gateway().HTTP, HTTPS: p.gateway().HTTPS,
		Registry: "off", Version: p.version, SessionLevel: holdfast.SessionLevel, Arch: runtime.GOARCH, Members: len(p.Members), Started: time.Now(), Seen: time.Now(),
	}, err
}

func (m *member) run(ctx context.Context, cfg membership.Config) (err error) {
	m.Gateway, m.Sessions, m.Log = m.gateway().Client(), m.sessions(), m.log
	if m.Cluster, err = membership.Open(ctx, cfg, netip.AddrPortFrom(m.node.Address, m.node.Port)); err != nil {
		return err
	}
	stop, err := m.Listen(ctx, fmt.Sprint(":", render.ClusterPort))
	defer stop() //nolint:errcheck // the run is over
	if err != nil {
		return err
	}
	defer m.Cluster.CloseStore() //nolint:errcheck // as above
	if err := m.OpenStore(ctx, false); err != nil {
		return err
	}
	m.state = m.Cluster.State()
	if err := m.register(ctx); err != nil {
		return err
	}
	kubernetes, err := client.InCluster()
	if err != nil {
		return err
	}
	content, err := image.Open(filepath.Join(render.DataDir, "images"), image.Options{NoUnpack: true, Log: m.log})
	if err != nil {
		return err
	}
	defer content.Close()
	m.images = manager.New(manager.Config{NodeID: m.node.ID, Store: content, State: m.state, Transport: m.Cluster.Dialer().Transport(), Log: m.log})
	m.engine = engine.New(engine.Config{
		Settings: m.Settings, Client: kubernetes, State: m.state, Images: m.images, LogDir: filepath.Join(render.DataDir, "logs"), Log: m.log,
	})
	m.Loads.Store(&usage.Loads{NodeID: m.node.ID, State: m.state, Stats: m.engine, Gateway: m.Gateway, Dialer: m.Cluster.Dialer(), Log: m.log})
	return m.serve(ctx)
}

// register writes the node's record. It keeps the parts that the heartbeat writes.
func (m *member) register(ctx context.Context) error {
	for {
		err := m.state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
			node := snap.PermittedNode(m.node)
			if old, known := snap.Nodes.Get(node.ID); known {
				node.Epoch, node.Lease = old.Epoch, old.Lease
			}
			tx.Put(&node)
			return nil
		})
		if !errors.Is(err, holdfast.ErrUnavailable) || pause.For(ctx, 300*time.Millisecond) != nil { // an election may be in progress
			return err
		}
	}
}

// noFence is the fence of a node that has no replicas to kill.
type noFence struct{}

func (noFence) Stands(context.Context) (time.Duration, error) { return 0, nil }
func (noFence) Move(context.Context, time.Duration) error     { return nil }

// serve runs the member's loops until ctx is done or one of them fails.
func (m *member) serve(ctx context.Context) error {
	others := forward.New(nil, m.state, m.node.ID, m.Cluster.Dialer().DialWeb) // only gathers reports: any member reaches any pod
	forNodes, err := m.api(engine.New(m.engine.Config), nil)
	if err != nil {
		return err
	}
	m.engine.PeerLogs = m.peerLogs(others)
	forUsers, err := m.api(m.engine, others)
	if err != nil {
		return err
	}
	receive, stopWitness := m.StartWitness(ctx)
	defer stopWitness() //nolint:errcheck // it reports nothing
	heartbeats := heartbeat.New(heartbeat.Config{
		Node: m.node.ID, Store: m.state, Local: receive, Fence: noFence{}, Dial: lease.Config{Dialer: m.Cluster.Dialer()}.Dial, Now: supervisor.Boottime, Log: m.log,
		Keeps: func(why error) bool { return errors.Is(why, membership.ErrRestart) },
	})
	m.Cluster.HandleMembers(forNodes.Handler())
	m.Cluster.HandleUsers(forUsers.Handler())
	m.Cluster.Handle(manager.PeerPath, m.images.PeerHandler())

	group, ctx := errgroup.WithContext(ctx)
	listen := func(network, address string, serve func(net.Listener) error) {
		group.Go(func() error {
			open := server.Listen
			if network == "tcp" {
				open = func(address string) (net.Listener, error) { return net.Listen(network, address) }
			}
			l, err := open(address)
			if err != nil {
				return err
			}
			return serve(l)
		})
	}
	kv := m.Cluster.KV()
	listen("unix", apiSocket, func(l net.Listener) error { return forUsers.Serve(ctx, l) })
	listen("unix", m.gateway().Home().StoreSocket(), func(l net.Listener) error { return remote.Serve(ctx, l, kv, stateview.Gateway(m.node.ID)) })
	listen("unix", m.sessions().StoreSocket(), func(l net.Listener) error { return remote.Serve(ctx, l, kv, stateview.SessionStore) })
	listen("tcp", fmt.Sprint(":", render.HookPort), func(l net.Listener) error { return subprocess.ServeHTTP(ctx, l, m.hooks()) })
	if m.Registry == "" {
		listen("tcp", fmt.Sprint(":", render.RegistryPort), func(l net.Listener) error { return subprocess.ServeHTTP(ctx, l, m.images.ByDigest()) })
	}
	m.Start(ctx, group, heartbeats.Holds)
	group.Go(func() error { return heartbeats.Run(ctx) })
	group.Go(func() error { return m.Cluster.FollowRotation(ctx) })
	group.Go(func() error { return m.images.Replicate(ctx) })
	group.Go(func() error { return m.images.CollectGarbage(ctx, render.DataDir) })
	if etcd := m.Cluster.Engine(); etcd != nil {
		group.Go(func() error {
			return control.Run(ctx, control.Config{
				Store: m.state, Holder: m.node.ID, Loads: m.Loads.Load(), Reasons: &m.reasons, Leads: etcd.Leads, WhileLeading: m.engine.Lead, Log: m.log,
			})
		})
	}
	m.log.Info("member started", "node", m.node.Name, "id", m.node.ID, "version", m.version)
	return group.Wait()
}

// catchUpWithin limits the wait for sessions. One keyspace without quorum must not keep all gateways out of service.
const catchUpWithin = 2 * time.Minute

func (m *member) sessionManager() sessionproc.Manager {
	return sessionproc.Manager{Config: m.sessions(), NodeID: m.node.ID, State: m.state, IsMember: m.Cluster.HoldsState}
}

// hooks serves the kubelet's probe of this pod, and the preStop hooks of the apps' pods. It has no authentication, and reveals
// nothing.
func (m *member) hooks() http.Handler {
	mux := http.NewServeMux()
	var caughtUp atomic.Bool // only a starting member waits, so that a drain or an upgrade does not stop the next one
	mux.HandleFunc("GET "+render.ReadyPath, func(w http.ResponseWriter, r *http.Request) {
		if !caughtUp.Load() && (time.Since(m.node.Started) > catchUpWithin || m.sessionManager().CaughtUp(r.Context())) {
			caughtUp.Store(true)
		}
		if _, err := m.Gateway.Ports(r.Context()); err != nil || !m.Cluster.HoldsState() || !caughtUp.Load() {
			http.Error(w, "starting", http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET "+render.DrainedPath+"{pod}", func(w http.ResponseWriter, r *http.Request) {
		if m.engine.AwaitDrained(r.Context(), r.PathValue("pod")) != nil {
			http.Error(w, "ask another member", http.StatusServiceUnavailable)
		}
	})
	return mux
}

// peerLogs implements engine.Config.PeerLogs.
func (m *member) peerLogs(others *forward.Forwarder) func(context.Context, *holdfast.Replica) []logs.Entry {
	return func(ctx context.Context, r *holdfast.Replica) []logs.Entry {
		found := false
		all, _ := forward.Gather(ctx, others, nil, func(c *api.Client) (entries []logs.Entry, _ error) {
			if found {
				return nil, nil
			}
			for line, err := range c.Logs(ctx, r.App, api.LogsRequest{Replicas: []string{r.ID}, Tail: -1}) {
				if err != nil {
					return nil, err
				}
				found, entries = true, append(entries, logs.Entry{Time: line.Time, Stream: line.Stream, Partial: line.Partial, Text: line.Text})
			}
			return entries, nil
		})
		return all
	}
}

// api returns an API server. With others it serves users, and covers all members. Without, it serves other members.
func (m *member) api(replicas *engine.Engine, others *forward.Forwarder) (*server.Server, error) {
	sessions := m.sessionManager()
	gateway := gatewayproc.NewMonitor(m.gateway())
	return server.New(server.Config{
		State: m.state, Engine: replicas, Images: m.images, Volumes: engine.Volumes{Engine: replicas}, Stale: m.Quorum.Stale,
		DisksFull: m.Cluster.DisksFull,
		Router:    gatewayproc.Router{State: m.state, NodeID: m.node.ID}, Metrics: m.Metrics(), Info: m.info, Cluster: m.Cluster.Info,
		Problems: func(ctx context.Context) []api.Problem {
			return slices.Concat(gateway.Problems(ctx), sessions.Problems(ctx, others))
		},
		RouteLoads:   others.RouteLoads(func(ctx context.Context) ([]api.RouteUsage, error) { return m.Gateway.RouteLoads(ctx, m.node.ID) }),
		Sessions:     func(ctx context.Context) ([]holdfast.SessionStatus, error) { return sessions.List(ctx, others) },
		Scaling:      func(ctx context.Context) ([]api.ServiceScaling, error) { return usage.Scaling(ctx, &m.reasons, others) },
		SessionStore: m.sessions().Local(), Samples: m.Samples, Authority: m.Cluster.Authority(), NewCA: m.Cluster.NewCA, TestWebhook: m.Notifier().Test, Log: m.log,
	})
}

func (m *member) info() api.Info {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	info := api.Info{
		Version: m.version, PID: os.Getpid(), Node: m.node.ID, DataDir: render.DataDir, RunDir: render.RunDir, Started: m.node.Started,
		Gateway: []string{m.node.HTTP}, Problems: m.Warnings.All(),
	}
	var public bool
	if info.Address, public = m.engine.Address(ctx); !public && info.Address != "" {
		info.Problems = append(info.Problems, api.Problem{
			What: "the load balancer has no address, so the apps are reachable only in the cluster and at its node ports", Served: true,
			Advice: "see kubectl get service " + render.Name + " -n " + m.Namespace,
		})
	}
	return info
}
