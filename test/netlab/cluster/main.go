// Command cluster runs a cluster of simulated machines on this host, for experiments and fault
// injection. Each node runs the real binary in its own network, mount and PID namespaces, and all
// share one bridge. It needs root. Start it with make cluster.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

const usage = `usage: cluster [-dir DIR] COMMAND

  up [-nodes 3] [-host DEVICE] [-disk SIZE]
                      make the cluster and say how to use it; -host "" does not plug this machine in;
                      -disk 4g gives each node a disk in memory, which the disk faults need
  status              nodes: address, socket, power
  kill NODE           cut a node's power: no packet tells its peers, and a -disk loses what was not flushed
  boot NODE           switch it on again
  stop NODE           kill -9 of its agent alone; boot starts the next one
  pause NODE PROCESS  SIGSTOP to its agent, gateway, supervisor, session-store or storage
  clock NODE OFFSET   move the wall clock of its Holdfast processes, such as by -3h
  disk NODE FAULT     hang or slow, until heal; fail (EIO) or read-only, until kill
  flush NODE WHAT     routes, addresses, neighbors, sysctls or firewall
  flap NODE           take its link down for 0.2 s
  mtu NODE BYTES      set its link's MTU
  cut A B             drop what A sends to B
  isolate NODE        drop all that a node sends and gets
  cut-containers NODE drop its containers' traffic to and from other nodes; heartbeats pass
  lose NODE N         drop N percent of its packets
  slow NODE RATE      bound the rate of what is sent to it, such as 1mbit
  heal                make everything pass again, and undo pause, clock and mtu
  down                remove all of it

n1 sees this machine's files. Every other node has its own /home, /media, /mnt, /opt, /root, /srv, /tmp and working directory.
/var/tmp is the same on all nodes, and can stand in for shared storage.
`

func main() {
	netlab.BeNode()
	flag.Usage = func() { fmt.Fprint(os.Stderr, usage) }
	dir := flag.String("dir", "/run/holdfast-cluster", "")
	flag.Parse()
	if err := run(stateDir{*dir}, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// stateDir is the directory through which commands find the running cluster.
type stateDir struct{ dir string }

func (p stateDir) socket() string { return filepath.Join(p.dir, "control.sock") }
func (p stateDir) log() string    { return filepath.Join(p.dir, "log") }

func run(p stateDir, args []string) error {
	if len(args) == 0 {
		return errors.New("no command\n" + usage) //nolint:staticcheck // the usage text ends with a newline
	}
	switch args[0] {
	case "up", "hold":
		fl := flag.NewFlagSet(args[0], flag.ContinueOnError)
		nodes := fl.Int("nodes", 3, "how many")
		host := fl.String("host", "hfcluster", "device by which this machine is plugged in")
		disk := fl.String("disk", "", "size of each node's own disk; default: use this machine's file system")
		if err := fl.Parse(args[1:]); err != nil {
			return err
		}
		if args[0] == "hold" {
			netlab.Program("cluster", func(t netlab.TB) { hold(t, p, *nodes, *host, *disk) })
		}
		return up(p, args[1:])
	}
	return p.ask(os.Stdout, args)
}

// up starts the cluster's background process and waits until the cluster has formed.
func up(p stateDir, args []string) error {
	if p.ask(io.Discard, []string{"status"}) == nil {
		return errors.New("it runs already: cluster down removes it")
	}
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return fmt.Errorf("make the cluster's directory: %w", err)
	}
	log, err := os.OpenFile(p.log(), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	defer log.Close()
	cmd := exec.Command("/proc/self/exe", append([]string{"-dir", p.dir, "hold"}, args...)...)
	cmd.Args[0] = os.Args[0] // the name shown in hints
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the cluster: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	fmt.Println("making the cluster; this takes some seconds")
	for {
		if p.ask(io.Discard, []string{"status"}) == nil {
			return p.ask(os.Stdout, []string{"hints"})
		}
		select {
		case err := <-ended:
			text, _ := os.ReadFile(p.log())
			return fmt.Errorf("it ended at its start (%w):\n%s", err, text)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// ask sends a command to the running cluster and copies the response to out. The last line is "ok",
// or "failed: " and the reason.
func (p stateDir) ask(out io.Writer, args []string) error {
	conn, err := net.Dial("unix", p.socket())
	if err != nil {
		return errors.New("no cluster runs: cluster up makes one")
	}
	defer conn.Close()
	if _, err := fmt.Fprintln(conn, strings.Join(args, " ")); err != nil {
		return fmt.Errorf("ask the cluster: %w", err)
	}
	text, err := io.ReadAll(conn)
	if err != nil {
		return fmt.Errorf("ask the cluster: %w", err)
	}
	said, verdict := strings.TrimSuffix(string(text), "\n"), ""
	if i := strings.LastIndexByte(said, '\n'); i >= 0 {
		said, verdict = said[:i+1], said[i+1:]
	} else {
		said, verdict = "", said
	}
	if _, err := io.WriteString(out, said); err != nil {
		return fmt.Errorf("say what the cluster said: %w", err)
	}
	if verdict != "ok" {
		return errors.New(strings.TrimPrefix(verdict, "failed: "))
	}
	return nil
}
