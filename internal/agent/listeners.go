package agent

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

// listener is a socket that takes connections.
type listener struct {
	private bool // only programs of the same container reach it
	backlog int  // connections that wait for the program to accept them; 0 for a UNIX socket
}

// listeners are those in the network of process pid; none when it has ended.
func listeners(pid int) iter.Seq[listener] {
	return func(yield func(listener) bool) {
		for _, family := range []string{"tcp", "tcp6", "unix"} {
			for fields := range socketTable(pid, family) {
				l, listens := parseListener(family, fields)
				if !listens && family != "unix" {
					break // those that listen come first
				}
				if listens && !yield(l) {
					return
				}
			}
		}
	}
}

// parseListener reads a line of the kernel's table of a family's sockets. In those of TCP it is a number, the own address and the
// other's in hexadecimal, the state, the queues to send and to receive; of UNIX sockets, an address, a count, the protocol, flags and the type.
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

// socketTable returns the lines of /proc/PID/net/FAMILY, split at spaces, but its heading.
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

// backlog returns how many connections wait for a program in the network of process pid to accept them.
func backlog(pid int) (waiting int) {
	for l := range listeners(pid) {
		waiting += l.backlog
	}
	return waiting
}

// unanswered returns how many connections to the programs in the network of process pid were made within the given time, and have not
// got a byte yet. Older ones are taken for those that never do, as a sender of logs. It is 0 where the kernel does not tell.
func unanswered(pid int, within time.Duration) (waiting int) {
	sockets, serves := tcpSockets(pid), map[uint16]bool{}
	for _, s := range sockets {
		if s.InetDiagMsg.State == netlink.TCP_LISTEN {
			serves[s.InetDiagMsg.ID.SourcePort] = true
		}
	}
	for _, s := range sockets {
		if s.InetDiagMsg.State == netlink.TCP_SYN_RECV { // from another node it takes a round trip more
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

// tcpSockets are those in the network of process pid, with what sock_diag(7) has counted of each; none when it has ended.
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
	v4, _ := diag.SocketDiagTCPInfo(unix.AF_INET) // a part of them is better than none
	v6, _ := diag.SocketDiagTCPInfo(unix.AF_INET6)
	return append(v4, v6...)
}

// isFilling reports whether a container whose first process is pid still runs its entrypoint, and that a server for itself alone: so do
// those of databases, to fill them before the server that is meant for clients takes its place.
func isFilling(pid int) bool {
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
