package gatewayproc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"reflect"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/network/dns"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
)

// dnsServer resolves names for the node's containers. It runs in the gateway's process, so that DNS
// works while the agent is down.
type dnsServer struct {
	cfg   dns.Config
	state *store.Store
	node  string
	off   bool // it never listens

	mu       sync.Mutex  // guards the rest
	server   *dns.Server // nil while another program has the port
	table    network.Table
	revision int64 // of the state that table was built from
}

// Names of the sockets in a handover.
const (
	namesUDP = "names udp"
	namesTCP = "names tcp"
)

// startDNS starts the DNS server, on the previous gateway's sockets if there is one. That gateway
// also responds until it exits. If another program has the port, run retries later: routes work
// without DNS.
func startDNS(cfg Config, state *store.Store, node string, former *handover.State) (*dnsServer, error) {
	if cfg.InPod {
		return &dnsServer{state: state, off: true}, nil
	}
	sockets, err := inheritSockets(former)
	if err != nil {
		return nil, fmt.Errorf("take over DNS: %w", err)
	}
	snap := state.Snapshot()
	n := &dnsServer{state: state, node: node, table: agent.NetworkTable(snap, node), revision: snap.Revision, cfg: dns.Config{
		Addr: netip.AddrPortFrom(network.Gateway, network.DNSPort), Sockets: sockets, Upstreams: cfg.Resolvers, Log: cfg.Log,
	}}
	if err := n.listen(); err != nil && !errors.Is(err, syscall.EADDRINUSE) {
		return nil, err
	}
	return n, nil
}

func (n *dnsServer) listen() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	server, err := dns.Listen(n.cfg, network.Zone(n.table))
	if err == nil {
		n.server = server
	}
	return err
}

// current returns the server, or nil.
func (n *dnsServer) current() *dns.Server {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.server
}

func (n *dnsServer) problems() []api.Problem {
	if n.off || n.current() != nil {
		return nil
	}
	return []api.Problem{{
		What:   fmt.Sprintf("containers cannot resolve names: port %d is taken", network.DNSPort),
		Advice: portHolderAdvice("udp", strconv.Itoa(network.DNSPort), "configure it to listen on a single address"),
	}}
}

func inheritSockets(former *handover.State) (s dns.Sockets, err error) {
	for _, name := range []string{namesUDP, namesTCP} {
		for _, fd := range former.Take(name) {
			f := os.NewFile(uintptr(fd), name)
			if name == namesUDP {
				var c net.PacketConn
				c, err = net.FilePacketConn(f)
				s.UDP, _ = c.(*net.UDPConn)
			} else {
				var l net.Listener
				l, err = net.FileListener(f)
				s.TCP, _ = l.(*net.TCPListener)
			}
			f.Close() // the descriptor was duplicated
			if err != nil {
				return s, err
			}
		}
	}
	return s, nil
}

// sendSockets calls send with the server's sockets.
func (n *dnsServer) sendSockets(send func(name string, files []int)) {
	server := n.current()
	if server == nil {
		return
	}
	s := server.Sockets()
	for name, socket := range map[string]syscall.Conn{namesUDP: s.UDP, namesTCP: s.TCP} {
		if c, err := socket.SyscallConn(); err == nil {
			_ = c.Control(func(fd uintptr) { send(name, []int{int(fd)}) }) // if it is closed, the successor opens its own
		}
	}
}

// run follows the state until ctx is done, and then closes the server.
func (n *dnsServer) run(ctx context.Context) error {
	if n.off {
		return nil
	}
	for n.current() == nil {
		if pause.For(ctx, time.Second) != nil {
			return nil
		}
		if err := n.listen(); err != nil && !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
	}
	for snap := n.state.Snapshot(); ; {
		n.update(snap)
		next, err := n.state.Wait(ctx, snap.Revision)
		if err != nil {
			return n.close()
		}
		snap = next
	}
}

func (n *dnsServer) close() error {
	if server := n.current(); server != nil {
		return server.Close()
	}
	return nil
}

// update serves the zone of snap, unless a newer one is served already.
func (n *dnsServer) update(snap *store.Snapshot) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if snap.Revision <= n.revision {
		return
	}
	n.revision = snap.Revision
	if table := agent.NetworkTable(snap, n.node); !reflect.DeepEqual(table, n.table) {
		n.table = table
		if n.server != nil {
			n.server.Set(network.Zone(table))
		}
	}
}

const namesPath = "/names"

// ServeHTTP responds once the zone has reached the requested revision.
func (n *dnsServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	revision, err := strconv.ParseInt(r.FormValue("revision"), 10, 64)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	snap, err := n.state.Wait(r.Context(), revision-1)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	n.update(snap)
}
