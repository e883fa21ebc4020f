package inspect

import (
	"bufio"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// listener is a listening socket.
type listener struct {
	private bool // reachable only from the same container
	backlog int  // connections waiting to be accepted; 0 for a Unix socket
}

// listeners yields the listening sockets in the network namespace of process pid, or none if it has
// exited.
func listeners(pid int) iter.Seq[listener] {
	return func(yield func(listener) bool) {
		for _, family := range []string{"tcp", "tcp6", "unix"} {
			for fields := range socketTable(pid, family) {
				l, listens := parseListener(family, fields)
				if !listens && family != "unix" {
					break // listening sockets come first
				}
				if listens && !yield(l) {
					return
				}
			}
		}
	}
}

// parseListener parses a line of /proc/net/FAMILY. TCP lines start with an index, the local and
// remote addresses in hex, the state, and the send and receive queues. Unix lines start with an
// address, a reference count, the protocol, flags and the type.
func parseListener(family string, fields []string) (l listener, listens bool) {
	const tcpListen, accepts, stream = "0A", "00010000", "0001" // include/net/tcp_states.h, include/uapi/linux/net.h
	switch {
	case len(fields) < 5:
		return l, false
	case family == "unix":
		return listener{private: true}, fields[3] == accepts && fields[4] == stream
	}
	_, queue, _ := strings.Cut(fields[4], ":")
	waiting, _ := strconv.ParseInt(queue, 16, 64)
	addr, _, _ := strings.Cut(fields[1], ":")
	loopback := family == "tcp" && strings.HasSuffix(addr, "7F") || addr == "00000000000000000000000001000000"
	return listener{private: loopback, backlog: int(waiting)}, fields[3] == tcpListen
}

// socketTable yields the fields of each line of /proc/PID/net/FAMILY after the header.
func socketTable(pid int, family string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		f, err := os.Open(fmt.Sprintf("/proc/%d/net/%s", pid, family))
		if err != nil {
			return
		}
		defer f.Close()
		lines := bufio.NewScanner(f)
		lines.Scan()
		for lines.Scan() && yield(strings.Fields(lines.Text())) {
		}
	}
}

// backlog returns how many connections are waiting to be accepted in the network namespace of
// process pid.
func backlog(pid int) (waiting int) {
	for l := range listeners(pid) {
		waiting += l.backlog
	}
	return waiting
}

// unanswered counts the inbound connections in the network namespace of process pid that are newer
// than within and have been sent no data yet. Older ones are assumed to be one-way, like a log
// stream. It returns 0 if the kernel does not provide the data.
func unanswered(pid int, within time.Duration) (waiting int) {
	sockets, serves := tcpSockets(pid), map[uint16]bool{}
	for _, s := range sockets {
		if s.InetDiagMsg.State == netlink.TCP_LISTEN {
			serves[s.InetDiagMsg.ID.SourcePort] = true
		}
	}
	for _, s := range sockets {
		if s.InetDiagMsg.State == netlink.TCP_SYN_RECV { // the handshake with another node takes one more round trip
			waiting++
		}
		if s.InetDiagMsg.State != netlink.TCP_ESTABLISHED || !serves[s.InetDiagMsg.ID.SourcePort] || s.TCPInfo == nil {
			continue
		}
		if age := time.Duration(s.TCPInfo.Last_data_sent) * time.Millisecond; s.TCPInfo.Data_segs_out == 0 && age < within {
			waiting++
		}
	}
	return waiting
}

// tcpSockets returns the TCP sockets in the network namespace of process pid with their
// sock_diag(7) counters, or none if it has exited.
func tcpSockets(pid int) []*netlink.InetDiagTCPInfoResp {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return nil
	}
	defer ns.Close()
	diag, err := netlink.NewHandleAt(ns, unix.NETLINK_INET_DIAG)
	if err != nil {
		return nil
	}
	defer diag.Close()
	v4, _ := diag.SocketDiagTCPInfo(unix.AF_INET) // partial results are still useful
	v6, _ := diag.SocketDiagTCPInfo(unix.AF_INET6)
	return append(v4, v6...)
}

// isInitializing reports whether the container with first process pid is still in its entrypoint
// script and has only private listeners. Database images run such a temporary server for
// initialization before they start the real one.
func isInitializing(pid int) bool {
	program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil || !slices.Contains([]string{"sh", "bash", "dash", "ash", "busybox"}, filepath.Base(program)) {
		return false
	}
	private := false
	for l := range listeners(pid) {
		if !l.private {
			return false
		}
		private = true
	}
	return private
}
