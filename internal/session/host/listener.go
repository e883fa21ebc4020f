package host

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/epoll"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// listener accepts this node's clients and passes them to the local server or relays them to
// another node. It keeps the same sockets throughout, so no client is refused while the target
// changes or during a handover.
type listener struct {
	host  *Host
	end   context.CancelFunc // nil while paused
	local bool

	mu  sync.Mutex
	fds []int32
}

// open starts accepting clients, or switches between serving locally and relaying.
func (d *listener) open(ctx context.Context, local bool) error {
	if d.end != nil && d.local == local {
		return nil
	}
	if err := d.listen(); err != nil {
		return err
	}
	fds, err := d.sockets()
	if err != nil {
		return err
	}
	d.pause()
	ctx, d.end = context.WithCancel(ctx)
	if d.local = local; local {
		d.host.server.Accept(ctx, fds)
		return nil
	}
	for _, fd := range fds {
		f := os.NewFile(uintptr(fd), d.host.cfg.Listen)
		l, err := net.FileListener(f)
		f.Close() // FileListener has a copy
		if err != nil {
			return fmt.Errorf("listen on %s: %w", d.host.cfg.Listen, err)
		}
		go d.relayAll(ctx, l)
	}
	return nil
}

func (d *listener) listen() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.fds) == 0 {
		d.fds, _, err = epoll.ListenShared("tcp", d.host.cfg.Listen, runtime.NumCPU())
	}
	return err
}

// sockets returns copies of the sockets.
func (d *listener) sockets() (copies []int32, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, fd := range d.fds {
		n, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			closeAll(copies)
			return nil, fmt.Errorf("copy listening socket: %w", err)
		}
		copies = append(copies, int32(n))
	}
	return copies, nil
}

func closeAll(fds []int32) {
	for _, fd := range fds {
		unix.Close(int(fd))
	}
}

// pause stops accepting. New clients wait in the listen backlog.
func (d *listener) pause() {
	if d.end != nil {
		d.end()
		d.end = nil
	}
}

// close closes the sockets. New clients are refused unless another Host shares the sockets.
func (d *listener) close() {
	d.pause()
	d.mu.Lock()
	defer d.mu.Unlock()
	closeAll(d.fds)
	d.fds = nil
}

// relayAll relays the clients accepted on l to other nodes until ctx is done.
func (d *listener) relayAll(ctx context.Context, l net.Listener) {
	context.AfterFunc(ctx, func() { l.Close() })
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if err != nil {
			return
		}
		go d.host.relay(ctx, conn)
	}
}

// relay connects a client to a node that stores session data.
func (h *Host) relay(ctx context.Context, client net.Conn) {
	defer client.Close()
	there, err := h.reach(ctx)
	if err != nil {
		io.WriteString(client, "-TRYAGAIN no node of the session store can be reached\r\n") //nolint:errcheck // best effort
		h.cfg.Log.Debug("relay a client of the session store", "err", err)
		return
	}
	Join(client, there)
}

const (
	reachTime = 3 * time.Second        // limits the search for a reachable node
	reachNext = 250 * time.Millisecond // before the next node is tried as well
)

// reach returns a stream to the first host that responds. Liveness only orders the attempts: a dead
// node may have lost just its agent, and this node's state may be stale.
func (h *Host) reach(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTime)
	defer cancel()
	snap := h.cfg.State.Snapshot()
	var alive, dead []string
	for _, node := range snap.SessionHosts() {
		if snap.NodeStatus(node).Dead() {
			dead = append(dead, node)
		} else {
			alive = slices.Insert(alive, rand.IntN(len(alive)+1), node)
		}
	}
	hosts := append(alive, dead...)
	conns, errs := make(chan net.Conn), make(chan error, len(hosts))
	try := func(node string) {
		conn, err := h.cfg.Dial(ctx, node, ClientStream)
		if err != nil {
			errs <- err
			return
		}
		select {
		case conns <- conn:
		case <-ctx.Done():
			conn.Close()
			errs <- ctx.Err()
		}
	}
	err := holdfast.Errorf(holdfast.ErrUnavailable, "no node hosts the session store")
	for next, failed := 0, 0; failed < len(hosts); next++ {
		if next < len(hosts) {
			go try(hosts[next])
		}
		select {
		case conn := <-conns:
			return conn, nil
		case err = <-errs:
			failed++
		case <-time.After(reachNext):
		}
	}
	return nil, err
}

// ServeClient serves a client relayed from another node until conn closes.
func (h *Host) ServeClient(conn net.Conn) error {
	here, err := net.Dial("tcp", h.cfg.Listen)
	if err != nil {
		return fmt.Errorf("serve a client of another node: %w", err)
	}
	Join(conn, here)
	return nil
}

// Join copies data between a and b in both directions until one side closes, and then closes both.
func Join(a, b net.Conn) {
	var both sync.WaitGroup
	for _, way := range [][2]net.Conn{{a, b}, {b, a}} {
		both.Go(func() {
			io.Copy(way[0], way[1]) //nolint:errcheck // any error closes both sides
			a.Close()
			b.Close()
		})
	}
	both.Wait()
}
