package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/test/netlab"
)

// lab is the running cluster.
type lab struct {
	t       netlab.TB
	segment *netlab.Segment
	off     map[string]bool // nodes without power
	bin     string
	host    string   // the host's network device, or ""
	self    string   // the name this program was invoked by
	repairs []func() // what heal undoes besides the network and the disks
}

// hold creates the cluster and serves commands one at a time until it is told to stop.
func hold(t netlab.TB, p stateDir, nodes int, host, disk string) {
	l := &lab{t: t, off: map[string]bool{}, bin: netlab.Binary(t), host: host, self: os.Args[0]}
	t.Cleanup(func() { os.RemoveAll(p.dir) }) //nolint:errcheck // best-effort cleanup
	l.segment = netlab.Cluster(t, nodes)
	if disk != "" {
		for _, n := range l.segment.Nodes {
			n.LimitDisk(disk)
		}
	}
	if host != "" {
		l.segment.AttachHost(host, lastOf(l.segment))
	}
	for _, dir := range projectDirs() {
		l.segment.Nodes[0].Own(dir)
	}
	l.segment.StartAgents()
	conns := make(chan net.Conn)
	listener, err := server.Listen(p.socket())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		defer close(conns)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			select {
			case conns <- conn:
			case <-t.Context().Done():
				conn.Close()
			}
		}
	}()
	for {
		select {
		case <-t.Context().Done():
			return
		case conn := <-conns:
			if l.serve(conn) {
				return
			}
		}
	}
}

// projectDirs returns the directories of this machine in which users keep projects and their data.
func projectDirs() []string {
	dirs := []string{"/home", "/media", "/mnt", "/opt", "/root", "/srv", "/tmp"}
	wd, err := os.Getwd()
	if err == nil && wd != "/" && !slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(wd+"/", dir+"/") }) {
		dirs = append(dirs, wd)
	}
	return slices.DeleteFunc(dirs, func(dir string) bool {
		_, err := os.Stat(dir)
		return err != nil
	})
}

// serve does one command and reports whether it was the last.
func (l *lab) serve(conn net.Conn) (last bool) {
	defer conn.Close()
	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return false
	}
	words := strings.Fields(line)
	if len(words) == 1 && words[0] == "down" {
		fmt.Fprintln(conn, "the cluster is removed\nok")
		return true
	}
	if failed := netlab.Try(l.t, func() { err = l.do(conn, words) }); failed != nil {
		err = failed
	}
	if err != nil {
		fmt.Fprintln(conn, "failed:", strings.ReplaceAll(err.Error(), "\n", " "))
		return false
	}
	fmt.Fprintln(conn, "ok")
	return false
}

// command is a user command.
type command struct {
	args int
	do   func(l *lab, out io.Writer, args []string) error
}

var commands = map[string]command{
	"hints":  {0, func(l *lab, out io.Writer, _ []string) error { return l.hints(out) }},
	"status": {0, func(l *lab, out io.Writer, _ []string) error { return l.status(out) }},
	"heal":   {0, func(l *lab, _ io.Writer, _ []string) error { l.heal(); return nil }},
	"kill": {1, onNode(func(l *lab, n *netlab.Node, _ []string) error {
		n.PowerOff()
		l.off[n.Name] = true
		return nil
	})},
	"stop":           {1, onNode(func(l *lab, n *netlab.Node, _ []string) error { return l.stop(n) })},
	"boot":           {1, onNode(func(l *lab, n *netlab.Node, _ []string) error { return l.boot(n) })},
	"isolate":        {1, onNode(func(l *lab, n *netlab.Node, _ []string) error { l.segment.Isolate(n); return nil })},
	"slow":           {2, onNode(func(l *lab, n *netlab.Node, rest []string) error { l.segment.Slow(n, rest[0]); return nil })},
	"flap":           {1, onNode(func(_ *lab, n *netlab.Node, _ []string) error { n.FlapLink(); return nil })},
	"cut-containers": {1, onNode(func(l *lab, n *netlab.Node, _ []string) error { l.segment.BreakContainerNetwork(n); return nil })},
	"disk": {2, oneOf(map[string]func(*netlab.Node){
		"hang": (*netlab.Node).HangDisk, "fail": (*netlab.Node).FailDisk, "read-only": (*netlab.Node).ProtectDisk,
		"slow": func(n *netlab.Node) { n.SlowDisk(200 * time.Millisecond) },
	})},
	"flush": {2, oneOf(map[string]func(*netlab.Node){
		"routes": (*netlab.Node).FlushRoutes, "addresses": (*netlab.Node).FlushAddresses, "neighbors": (*netlab.Node).FlushNeighbors,
		"sysctls": (*netlab.Node).ResetSysctls, "firewall": (*netlab.Node).FlushFirewall,
	})},
	"pause": {2, onNode(func(l *lab, n *netlab.Node, rest []string) error {
		l.repairs = append(l.repairs, n.Pause(rest[0]))
		return nil
	})},
	"clock": {2, onNode(func(l *lab, n *netlab.Node, rest []string) error {
		offset, err := time.ParseDuration(rest[0])
		if err != nil {
			return fmt.Errorf("%s: want an offset such as 5h or -90m", rest[0])
		}
		n.SetClock(offset)
		l.repairs = append(l.repairs, func() { n.SetClock(0) })
		return nil
	})},
	"mtu": {2, onNode(func(l *lab, n *netlab.Node, rest []string) error {
		mtu, err := strconv.Atoi(rest[0])
		if err != nil {
			return fmt.Errorf("%s: want a number of bytes", rest[0])
		}
		n.SetMTU(mtu)
		l.repairs = append(l.repairs, func() {
			if !l.off[n.Name] {
				n.SetMTU(1500)
			}
		})
		return nil
	})},
	"lose": {2, onNode(func(l *lab, n *netlab.Node, rest []string) error {
		percent, err := strconv.Atoi(rest[0])
		if err != nil || percent < 0 || percent > 100 {
			return fmt.Errorf("%s: want a number from 0 to 100", rest[0])
		}
		l.segment.Lose(percent, n)
		return nil
	})},
	"cut": {2, onNode(func(l *lab, n *netlab.Node, rest []string) error {
		to, err := l.node(rest[0])
		if err == nil {
			l.segment.Cut(n, to)
		}
		return err
	})},
}

func onNode(do func(*lab, *netlab.Node, []string) error) func(*lab, io.Writer, []string) error {
	return func(l *lab, out io.Writer, args []string) error {
		n, err := l.node(args[0])
		if err != nil {
			return err
		}
		if err := do(l, n, args[1:]); err != nil {
			return err
		}
		return l.status(out)
	}
}

// oneOf returns a command whose arguments are a node and a key of faults.
func oneOf(faults map[string]func(*netlab.Node)) func(*lab, io.Writer, []string) error {
	return onNode(func(l *lab, n *netlab.Node, rest []string) error {
		switch fault := faults[rest[0]]; {
		case fault == nil:
			return fmt.Errorf("%s: want one of %s", rest[0], strings.Join(slices.Sorted(maps.Keys(faults)), ", "))
		case l.off[n.Name]:
			return fmt.Errorf("node %s is off", n.Name)
		default:
			fault(n)
			return nil
		}
	})
}

func (l *lab) heal() {
	l.segment.Heal()
	for _, n := range l.segment.Nodes {
		n.MendDisk()
	}
	repairs := l.repairs
	l.repairs = nil
	for _, repair := range repairs {
		repair()
	}
}

func (l *lab) do(out io.Writer, words []string) error {
	if len(words) == 0 {
		return errors.New("no command")
	}
	c, known := commands[words[0]]
	if !known || c.args != len(words)-1 {
		return fmt.Errorf("%q: cluster -h says what there is", strings.Join(words, " "))
	}
	return c.do(l, out, words[1:])
}

func (l *lab) node(name string) (*netlab.Node, error) {
	for _, n := range l.segment.Nodes {
		if n.Name == name {
			return n, nil
		}
	}
	return nil, fmt.Errorf("no node %s", name)
}

func (l *lab) stop(n *netlab.Node) error {
	if l.off[n.Name] || !answers(n) {
		return fmt.Errorf("no agent runs on %s", n.Name)
	}
	n.KillAgent()
	return nil
}

// boot powers on a node or starts its agent, as needed.
func (l *lab) boot(n *netlab.Node) error {
	if l.off[n.Name] {
		n.Boot()
		delete(l.off, n.Name)
	} else if answers(n) {
		return fmt.Errorf("node %s runs", n.Name)
	}
	n.StartAgent()
	return nil
}

func answers(n *netlab.Node) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", n.Socket())
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

func (l *lab) status(out io.Writer) error {
	for _, n := range l.segment.Nodes {
		state := "runs"
		switch {
		case l.off[n.Name]:
			state = "is off"
		case !answers(n):
			state = "has no agent"
		}
		fmt.Fprintf(out, "%s   %s   %s   %s\n", n.Name, n.Address(), n.Socket(), state)
	}
	return nil
}
