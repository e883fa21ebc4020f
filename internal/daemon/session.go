package daemon

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// The session store is a process of its own: its clients' connections must outlive the agent. Other nodes are reached by
// way of the agents, which know how: the store asks its own for a stream to another node's (door), and that one's agent
// leads what comes in to its store (window). Both are open as long as the agent is there at all: without them the store is
// alone, and the others begin to choose another leader after a second. What it leads is theirs before they are shut.

func (cfg Config) StoreSocket() string    { return filepath.Join(cfg.RunDir, "session-state.sock") }
func (cfg Config) AdminSocket() string    { return filepath.Join(cfg.RunDir, "session.sock") }
func (cfg Config) OutboundSocket() string { return filepath.Join(cfg.RunDir, "session-door.sock") }
func (cfg Config) inboundSocket() string  { return filepath.Join(cfg.RunDir, "session-window.sock") }
func (cfg Config) logFile2() string       { return filepath.Join(cfg.DataDir, "session.log") }

// Addr is where replicas, and the node itself, reach the session store.
func Addr() netip.AddrPort { return netip.AddrPortFrom(network.Gateway, holdfast.SessionPort) }

// ownedAddr is where the gateway answers replicas about the sessions that they own.
func ownedAddr() netip.AddrPort { return netip.AddrPortFrom(network.Gateway, holdfast.OwnedPort) }

const (
	spacesPath    = "/spaces" // where the store's process tells what it keeps, within spacesTimeout
	spacesTimeout = 3 * time.Second
	yieldPath     = "/yield" // where it is told to hand over what it leads
)

// handoverSocket is where the store's process waits for the one that will take its place.
func (cfg Config) handoverSocket() string { return filepath.Join(cfg.RunDir, "session-handover.sock") }

// RunSessionStore is the session store's process: it serves until ctx ends or another one takes over. It takes over from the one
// that is there.
func RunSessionStore(ctx context.Context, cfg Config) error {
	cfg = cfg.Defaults()
	id, err := nodeID(cfg.DataDir)
	if err != nil {
		return err
	}
	state, err := store.Open(context.WithoutCancel(ctx), remote.Dial(remote.Unix(cfg.StoreSocket())))
	if err != nil {
		return fmt.Errorf("follow the store: %w", err)
	}
	estate, err := cfg.takeOver()
	if err != nil {
		return fmt.Errorf("take over from the former session store: %w", err)
	}
	h, err := host.New(host.Config{
		Node: id, State: state, Dir: cfg.dir("sessions"), Listen: Addr().String(), Dial: cfg.dialSessions,
		Inherited: estate, Log: cfg.Log,
	})
	if err != nil {
		return err
	}
	window, err := server.Listen(cfg.inboundSocket())
	if err != nil {
		return fmt.Errorf("listen for other nodes: %w", err)
	}
	control, err := ListenInPlace(cfg.AdminSocket())
	if err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	serving, ended := context.WithCancel(context.WithoutCancel(ctx)) // the others are heard until nothing is led here any more
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer ended()
		return h.Run(ctx)
	})
	group.Go(func() error {
		return serveConns(serving, window, func(conn net.Conn) {
			if err := serveInbound(h, conn); err != nil && serving.Err() == nil {
				cfg.Log.Debug("stream of another node", "err", err)
			}
		})
	})
	group.Go(func() error { return ServeHTTP(serving, control, sessionAdminHandler(h)) })
	var heir *handover.Conn
	group.Go(func() error {
		return AwaitSuccessor(ctx, cfg.handoverSocket(), func(conn *handover.Conn) error {
			if err := handOver(h, conn); err != nil {
				conn.Close()
				return err
			}
			heir = conn
			end()
			return nil
		}, cfg.Log)
	})
	err = group.Wait()
	if heir != nil {
		heir.Close() // now the next may have the files
	}
	return err
}

// handOver leaves the sockets to the process at the other side of conn, and the clients when h ends.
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
	h.Bequeath(func(b session.Bequest) {
		state, err := json.Marshal(b)
		if err != nil {
			return // it has no such field
		}
		sending.Lock()
		defer sending.Unlock()
		_ = conn.Send(handover.Message{Kind: handover.Client, State: state}, b.FD) // lost if the next has died
	})
	return nil
}

// handoverTimeout is how long the former store may take from the listeners to its end.
const handoverTimeout = 30 * time.Second

// takeOver takes over from the store's process that is there, and returns when it has ended. The zero Estate: none is.
func (cfg Config) takeOver() (all host.Estate, err error) {
	former, err := handover.Claim(cfg.handoverSocket())
	if former == nil || err != nil {
		return all, err
	}
	defer former.Close()
	for _, fd := range former.Take(Addr().String()) {
		all.Listening = append(all.Listening, int32(fd))
	}
	if err := errors.Join(former.Begin(), former.Within(handoverTimeout)); err != nil {
		return all, err
	}
	for {
		m, files, err := former.Receive()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return all, err
		case err != nil:
			return all, nil // it has ended
		}
		b := session.Bequest{}
		if err := json.Unmarshal(m.State, &b); err != nil || len(files) != 1 {
			handover.CloseAll(files)
			continue
		}
		b.FD = files[0]
		all.Clients = append(all.Clients, b)
	}
}

func sessionAdminHandler(h *host.Host) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "%s %d\n", Version, os.Getpid())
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
		json.NewEncoder(w).Encode(all) //nolint:errcheck // the reader is gone
	})
	mux.HandleFunc("POST "+yieldPath, func(http.ResponseWriter, *http.Request) { h.Yield() })
	return mux
}

// serveConns hands each connection of l to serve, which owns it, until ctx ends.
func serveConns(ctx context.Context, l net.Listener, serve func(net.Conn)) error {
	defer l.Close() // a connection may arrive after ctx has ended and before the function below has run
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept on %s: %w", l.Addr(), err)
		}
		go func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			serve(conn)
		}()
	}
}

// headerTimeout bounds how long the first line of a stream may take.
const headerTimeout = 5 * time.Second

// readHeader reads the first line of a stream, and nothing beyond it.
func readHeader(conn net.Conn) (string, error) {
	conn.SetReadDeadline(time.Now().Add(headerTimeout)) //nolint:errcheck // the read tells
	defer conn.SetReadDeadline(time.Time{})             //nolint:errcheck // as above
	in := bufio.NewReaderSize(oneByOne{conn}, 16)
	line, err := in.ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("read what the stream is for: %w", err)
	}
	return strings.TrimSuffix(line, "\n"), nil
}

// oneByOne keeps a buffered reader from reading ahead.
type oneByOne struct{ io.Reader }

func (r oneByOne) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(1, len(p))]) }

// serveInbound answers a stream that the agent leads in.
func serveInbound(h *host.Host, conn net.Conn) error {
	switch stream, err := readHeader(conn); {
	case err != nil:
		return err
	case stream == host.PeerStream:
		return h.ServePeer(conn)
	case stream == host.ClientStream:
		return h.ServeClient(conn)
	default:
		return holdfast.Errorf(holdfast.ErrInvalid, "unknown stream %q", stream)
	}
}

// dialSessions opens a stream to another node's session store, by way of the agent.
func (cfg Config) dialSessions(ctx context.Context, node, stream string) (net.Conn, error) {
	return dialUnix(ctx, cfg.OutboundSocket(), node+" "+stream)
}

func dialUnix(ctx context.Context, socket, line string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		conn.Close()
		return nil, fmt.Errorf("introduce a stream: %w", err)
	}
	return conn, nil
}

// serveSessionDoor leads this node's session store to those of other nodes, until ctx ends.
func (b *Membership) serveSessionDoor(ctx context.Context, l net.Listener) error {
	return serveConns(ctx, l, func(conn net.Conn) {
		if err := b.proxyOut(ctx, conn); err != nil && ctx.Err() == nil {
			b.cfg.Log.Debug("lead the session store to another node", "err", err)
		}
	})
}

func (b *Membership) proxyOut(ctx context.Context, conn net.Conn) error {
	line, err := readHeader(conn)
	if err != nil {
		return err
	}
	node, stream, _ := strings.Cut(line, " ")
	if stream != host.PeerStream && stream != host.ClientStream {
		return holdfast.Errorf(holdfast.ErrInvalid, "no stream %q to node %q", stream, node)
	}
	there, err := b.dialer.Dial(ctx, node, stream)
	if err != nil {
		return err
	}
	host.Join(conn, there)
	return nil
}

// yieldSessions has this node's session store hand over what it leads. One that does not run leads nothing, and one that does not
// answer loses it to the others a second later.
func (b *Membership) yieldSessions() {
	resp, err := UnixClient(b.cfg.AdminSocket()).Post("http://session"+yieldPath, "", nil)
	if err == nil {
		resp.Body.Close()
	}
}

// serveSessionPeer leads the session store of another member, or of a demoted one that still has a replica, to this node's.
func (b *Membership) serveSessionPeer(ctx context.Context, conn *cluster.Conn) {
	state := b.state.Load()
	if b.IsMember(conn.Peer) || conn.Peer.Kind == cluster.NodeKind && state != nil && state.Snapshot().HasSessionReplica(conn.Peer.ID) {
		b.proxyIn(ctx, conn, host.PeerStream)
	}
}

// serveSessionClient leads clients of a node that keeps no sessions to this node's store.
func (b *Membership) serveSessionClient(ctx context.Context, conn *cluster.Conn) {
	if conn.Peer.Kind == cluster.NodeKind {
		b.proxyIn(ctx, conn, host.ClientStream)
	}
}

func (b *Membership) proxyIn(ctx context.Context, conn *cluster.Conn, stream string) {
	here, err := dialUnix(ctx, b.cfg.inboundSocket(), stream)
	if err != nil {
		b.cfg.Log.Debug("lead a stream to the session store", "peer", conn.Peer.String(), "err", err)
		return
	}
	defer context.AfterFunc(ctx, func() { here.Close() })()
	host.Join(conn, here)
}

func (d *process) sessionChild() Child {
	return Child{
		Name: "session-store", Client: UnixClient(d.cfg.AdminSocket()), LogFile: d.cfg.logFile2(), Log: d.cfg.Log,
		Args:           []string{"session-store", "--data", d.cfg.DataDir, "--run", d.cfg.RunDir},
		CgroupParent:   d.cfg.CgroupParent,
		HandoverSocket: d.cfg.handoverSocket(),
	}
}

// Needed reports whether the session store is to keep anything.
func Needed(snap *store.Snapshot) bool {
	for key := range snap.Spaces.All("") {
		if snap.Stored(key) {
			return true
		}
	}
	return false
}

// ensureSessions has the session store run as long as there is a service whose sessions it keeps.
func (d *process) ensureSessions(ctx context.Context) (pid int, err error) {
	c := d.sessionChild()
	if Needed(d.state.Snapshot()) {
		return c.Ensure(ctx)
	}
	_, pid, err = c.Query(ctx)
	if err != nil {
		return 0, nil //nolint:nilerr // it does not run
	}
	return 0, pidfd.End(ctx, pid)
}

// sessionSpaces asks this node's session store what it keeps.
func (d *process) sessionSpaces(ctx context.Context) ([]holdfast.SessionStatus, error) {
	if !Needed(d.state.Snapshot()) {
		return nil, nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://session"+spacesPath, nil)
	if err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	resp, err := UnixClient(d.cfg.AdminSocket()).Do(req)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "ask the session store: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "%s", bytes.TrimSpace(why))
	}
	var out []holdfast.SessionStatus
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		return nil, errors.Join(holdfast.ErrUnavailable, fmt.Errorf("ask the session store: %w", err))
	}
	return out, nil
}

// sessions tells what this node's session store keeps, or where that is nothing, another's. ErrUnavailable on a worker, which
// may not ask other nodes, and when no node that has replicas answers.
func (d *process) sessions(ctx context.Context, every *Forwarder) ([]holdfast.SessionStatus, error) {
	snap := d.state.Snapshot()
	alone := every == nil || every.dial == nil || !Needed(snap)
	if !alone && !d.cluster.HoldsState() {
		var names []string
		for _, host := range snap.SessionHosts() {
			names = append(names, snap.NodeName(host))
		}
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and cannot list sessions; run the command on a member: %s", strings.Join(names, ", "))
	}
	own, err := d.sessionSpaces(ctx)
	if err == nil && len(own) > 0 || alone {
		return own, err
	}
	for _, host := range snap.SessionHosts() {
		if host == d.node.ID {
			continue
		}
		if snap.Standing(host).Dead() {
			err = errors.Join(err, holdfast.Errorf(holdfast.ErrUnavailable, "list sessions on node %s: it counts as dead", snap.NodeName(host)))
			continue
		}
		others, failed := every.Client(host).Sessions(ctx)
		if failed != nil {
			err = errors.Join(err, holdfast.Errorf(holdfast.ErrUnavailable, "list sessions on node %s: %w", snap.NodeName(host), failed))
		} else if len(others) > 0 {
			return others, nil
		}
	}
	return own, err
}

// fullSessions are the services that soon can begin no session any more, or cannot now.
func (d *process) fullSessions(ctx context.Context, every *Forwarder) (all []api.Problem) {
	ctx, cancel := context.WithTimeout(ctx, portsTimeout)
	defer cancel()
	spaces, err := d.sessions(ctx, every)
	if err != nil {
		return nil // who asks for sessions is told
	}
	snap := d.state.Snapshot()
	for _, s := range spaces {
		limits := snap.SessionsOf(store.ServiceKey(s.App, s.Service))
		if limits == nil {
			continue
		}
		for _, l := range []struct {
			key         string
			used, limit int64
		}{{"max_keys", s.Keys, limits.MaxKeys}, {"max_bytes", s.Bytes, limits.MaxBytes}} {
			if l.limit <= 0 || 10*l.used < 9*l.limit {
				continue
			}
			p := api.Problem{
				App: s.App, Service: s.Service, Served: l.used < l.limit, What: fmt.Sprintf("its sessions have %d %% of their %s", 100*l.used/l.limit, l.key),
				Advice: "raise sessions." + l.key + " under x-holdfast, or shorten their ttl",
			}
			if p.Served {
				p.What += ": at 100 % new ones are refused"
			} else {
				p.What += ": new ones are refused"
			}
			all = append(all, p)
		}
	}
	return all
}
