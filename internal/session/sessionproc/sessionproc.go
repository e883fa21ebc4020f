// Package sessionproc runs the session store as a process of its own, so that its clients'
// connections and its replication outlive the agent. It holds both sides: the process (Run), and
// the agent's Manager and Relay.
package sessionproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures the session store's process.
type Config struct {
	InPod           bool   // it is a container of a member's pod on Kubernetes, and serves the apps' pods on all its addresses
	DataDir, RunDir string // the agent's
	CgroupParent    string
	Version         string // of this build
	Log             *slog.Logger
}

// Dir returns the directory of the session store's data.
func (cfg Config) Dir() string { return filepath.Join(cfg.DataDir, "sessions") }

// StoreSocket returns the socket through which the session store follows the cluster state.
func (cfg Config) StoreSocket() string { return filepath.Join(cfg.RunDir, "session-state.sock") }

// AdminSocket returns the socket at which the session store serves the agent.
func (cfg Config) AdminSocket() string { return filepath.Join(cfg.RunDir, "session.sock") }

// OutboundSocket returns the socket of Relay.ServeOutbound.
func (cfg Config) OutboundSocket() string { return filepath.Join(cfg.RunDir, "session-out.sock") }

func (cfg Config) inboundSocket() string { return filepath.Join(cfg.RunDir, "session-in.sock") }

// ListenFile returns the file that SetListen writes.
func (cfg Config) ListenFile() string { return filepath.Join(cfg.RunDir, "session-listen") }

// SetListen tells the store the agent's --listen, from which it derives its own address.
func (cfg Config) SetListen(address string) error {
	if old, err := os.ReadFile(cfg.ListenFile()); err == nil && string(old) == address {
		return nil // an agent must be able to restart on a full disk
	}
	return durable.Write(cfg.ListenFile(), []byte(address))
}

// handoverSocket is where the store's process waits for its successor.
func (cfg Config) handoverSocket() string { return filepath.Join(cfg.RunDir, "session-handover.sock") }

func (cfg Config) logFile() string { return filepath.Join(cfg.DataDir, "session.log") }

// Addr returns the address at which replicas, and the node itself, reach the session store.
func Addr() netip.AddrPort { return netip.AddrPortFrom(network.Gateway, holdfast.SessionPort) }

// Local returns the HOST:PORT at which the node's other processes reach the session store.
func (cfg Config) Local() string {
	if cfg.InPod {
		return fmt.Sprint("0.0.0.0:", holdfast.SessionPort) // as a destination, that is the loopback address
	}
	return Addr().String()
}

const (
	spacesPath    = "/keyspaces" // lists the store's keyspaces, within spacesTimeout
	spacesTimeout = 3 * time.Second
	yieldPath     = "/yield"   // transfers the store's leaderships, if they depend on the agent
	relayedPath   = "/relayed" // lists the nodes whose session port has been unreachable for relayedAfter
	relayedAfter  = 10 * time.Second
)

// Run is the session store's process. It takes over from the running one, if any, and serves until
// ctx is done or a successor takes over.
func Run(ctx context.Context, cfg Config) error {
	id, err := datadir.NodeID(cfg.DataDir)
	if err != nil {
		return err
	}
	state, err := store.Open(context.WithoutCancel(ctx), remote.Dial(remote.Unix(cfg.StoreSocket())))
	if err != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "follow the store: %v", err)
	}
	inherited, err := cfg.takeOver()
	if err != nil {
		return fmt.Errorf("take over from the previous session store: %w", err)
	}
	others := &peers{cfg: cfg, state: state}
	h, err := host.New(host.Config{
		Node: id, State: state, Dir: cfg.Dir(), Listen: cfg.Local(), Dial: others.dial,
		Inherited: inherited, Log: cfg.Log,
	})
	if err != nil {
		return err
	}
	inbound, err := server.Listen(cfg.inboundSocket())
	if err != nil {
		return fmt.Errorf("listen for other nodes: %w", err)
	}
	control, err := subprocess.ListenInPlace(cfg.AdminSocket())
	if err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	serving, ended := context.WithCancel(context.WithoutCancel(ctx)) // serve peers until the host has given up its leaderships
	others.serve = func(stream string, conn net.Conn) {
		serve := h.ServeClient
		if stream == host.PeerStream {
			serve = h.ServePeer
		}
		if err := serve(conn); err != nil && serving.Err() == nil {
			cfg.Log.Debug("serve a stream from another node", "err", err)
		}
	}
	_ = others.refresh(serving) // before the first client; run repeats it and logs the error
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer ended()
		return h.Run(ctx)
	})
	group.Go(func() error { others.run(serving); return nil })
	var throughAgent atomic.Int32
	group.Go(func() error {
		return serveConns(serving, inbound, func(stream string, conn net.Conn) {
			throughAgent.Add(1)
			defer throughAgent.Add(-1)
			others.serve(stream, conn)
		})
	})
	group.Go(func() error { return subprocess.ServeHTTP(serving, control, adminHandler(h, others, &throughAgent)) })
	var successor *handover.Conn
	group.Go(func() error {
		return subprocess.AwaitSuccessor(ctx, cfg.handoverSocket(), func(conn *handover.Conn) error {
			if err := handOver(h, conn); err != nil {
				conn.Close()
				return err
			}
			successor = conn
			end()
			return nil
		}, cfg.Log)
	})
	err = group.Wait()
	if successor != nil {
		successor.Close() // the successor may now open the data files
	}
	return err
}

// handOver passes the listeners to the successor at conn now, and the client connections when h
// stops.
func handOver(h *host.Host, conn *handover.Conn) error {
	fds, err := h.Listening()
	if err != nil {
		return err
	}
	files := make([]int, len(fds))
	for i, fd := range fds {
		files[i] = int(fd)
	}
	err = conn.Offer(func(send func(string, []int)) { send(Addr().String(), files) })
	handover.CloseAll(files)
	if err != nil {
		return err
	}
	var sending sync.Mutex
	h.Handover(func(b session.ConnState) {
		state, err := json.Marshal(b)
		if err != nil {
			return // cannot happen: every field is encodable
		}
		sending.Lock()
		defer sending.Unlock()
		_ = conn.Send(handover.Message{Kind: handover.Client, State: state}, b.FD) // lost if the successor has died
	})
	return nil
}

// handoverTimeout is how long the previous store may take to exit after it has passed its
// listeners.
const handoverTimeout = 30 * time.Second

// takeOver receives the sockets of the running session store, and returns when that has exited. It
// returns the zero value if none is running.
func (cfg Config) takeOver() (all host.HandoverState, err error) {
	former, err := handover.Claim(cfg.handoverSocket())
	if former == nil || err != nil {
		return all, err
	}
	defer former.Close()
	for _, fd := range former.Take(Addr().String()) {
		all.Listening = append(all.Listening, int32(fd))
	}
	if err := errors.Join(former.Begin(), former.SetTimeout(handoverTimeout)); err != nil {
		return all, err
	}
	for {
		m, files, err := former.Receive()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return all, err
		case err != nil:
			return all, nil // it has exited
		}
		b := session.ConnState{}
		if err := json.Unmarshal(m.State, &b); err != nil || len(files) != 1 {
			handover.CloseAll(files)
			continue
		}
		b.FD = files[0]
		all.Clients = append(all.Clients, b)
	}
}

func adminHandler(h *host.Host, others *peers, throughAgent *atomic.Int32) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%s %d\n", others.cfg.Version, os.Getpid())
	})
	mux.HandleFunc("GET "+spacesPath, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), spacesTimeout)
		defer cancel()
		all, err := h.Statuses(ctx)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(all) //nolint:errcheck // the client is gone
	})
	mux.HandleFunc("POST "+yieldPath, func(http.ResponseWriter, *http.Request) {
		if throughAgent.Load() > 0 {
			h.Yield()
		}
	})
	mux.HandleFunc("GET "+relayedPath, func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(others.relayed(relayedAfter)) //nolint:errcheck // the client is gone
	})
	return mux
}
