// Package netlab runs the real binary on simulated machines. Each node has its own network, mount
// and PID namespaces. Killing a process, killing the agent and cutting the power are therefore
// distinct faults, and tests are isolated from each other and from an agent on the host.
//
// Tests must call Main from TestMain, and other programs must call Program. The package needs root,
// and nsenter from util-linux.
package netlab

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/testenv"
)

// initEnv makes the test binary run as a node's init process.
const initEnv = "HOLDFAST_NETLAB_INIT"

// TB is the part of *testing.T that a node uses.
type TB interface {
	Helper()
	Log(args ...any)
	Logf(format string, args ...any)
	Error(args ...any)
	Errorf(format string, args ...any)
	Fatal(args ...any)
	Fatalf(format string, args ...any)
	Failed() bool
	Cleanup(f func())
	TempDir() string
	Context() context.Context
}

// Main runs the tests, or a node's init process if the binary was started as one.
func Main(m *testing.M) {
	if os.Getenv(initEnv) != "" {
		os.Exit(initMain())
	}
	code := m.Run()
	cleanBinary()
	os.Exit(code)
}

// initMain mounts the node's /proc and reaps orphans until it is killed or its parent's pipe
// closes.
func initMain() int {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		fmt.Fprintln(os.Stderr, "netlab init: make mounts private:", err)
		return 1
	}
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		fmt.Fprintln(os.Stderr, "netlab init: mount /proc:", err)
		return 1
	}
	children := make(chan os.Signal, 16)
	signal.Notify(children, unix.SIGCHLD)
	parent := make(chan struct{})
	go func() {
		os.Stdin.Read(make([]byte, 1)) //nolint:errcheck // exit on any result
		close(parent)
	}()
	fmt.Println("up")
	for {
		select {
		case <-parent:
			return 0
		case <-children:
			for {
				pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil)
				if pid <= 0 || err != nil {
					break
				}
			}
		}
	}
}

// Node is a simulated machine. Its data survives PowerOff.
type Node struct {
	T    TB
	Name string
	Dir  string // holds the files that survive PowerOff
	// Program is the binary that the node's agent runs. The default is Binary.
	Program string
	// Env is what Try adds to the environment, as "NAME=value".
	Env []string
	// Inside makes Try run the CLI on the node, where builders can reach only the agent's images.
	Inside bool
	// Slow is how many times slower the node is than the host. 0 means the same speed.
	Slow int

	run     string // holds the files that PowerOff removes
	init    *exec.Cmd
	stdin   *os.File
	nsMu    *sync.Mutex // guards ns and writes to init; clients dial and start processes during a power cut
	ns      netns.NsHandle
	agent   *exec.Cmd
	flags   []string      // the agent's most recent flags
	ended   chan struct{} // closed when the agent exits
	links   []link
	private []string   // directories not shared with the host
	disk    *blockDisk // nil if all data is on the host's file system

	machine *Machine // nil if the node is a set of namespaces on the host

	stopClock func() // stops applying the offset of SetClock to new processes
}

// New boots a node; it is powered off and removed when the test ends.
func New(t TB, name string) *Node {
	t.Helper()
	if test, ok := t.(testing.TB); ok {
		testenv.Root(test)
	} else if os.Geteuid() != 0 {
		t.Fatal("netlab needs root")
	}
	// t.TempDir's path is too long for a Unix socket. The run directory is in memory, like /run on
	// a real machine.
	dir, err := os.MkdirTemp("", "hf")
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{T: t, Name: name, Dir: dir, run: filepath.Join("/dev/shm", filepath.Base(dir)), ns: netns.None(), nsMu: new(sync.Mutex)}
	t.Cleanup(func() {
		load, _ := os.ReadFile("/proc/loadavg")
		if t.Failed() {
			n.dumpEvents()
		}
		n.PowerOff()
		if t.Failed() {
			Attach(t, fmt.Sprintf("at the node's end the machine's load was %s\n%s", load, n.logs()))
		}
		if err := errors.Join(containertest.RemoveCgroups(n.cgroup()), os.RemoveAll(n.run), os.RemoveAll(dir)); err != nil {
			t.Errorf("remove node: %v", err)
		}
	})
	n.raiseCPUWeight()
	n.Boot()
	return n
}

// Boot starts the node's init process in new namespaces, with an empty run directory.
func (n *Node) Boot() {
	n.T.Helper()
	if err := errors.Join(n.emptyRun(), os.MkdirAll(n.run, 0o700)); err != nil {
		n.T.Fatalf("boot node %s: %v", n.Name, err)
	}
	in, hold, err := os.Pipe()
	if err != nil {
		n.T.Fatal(err)
	}
	n.stdin = hold
	first := exec.Command("/proc/self/exe", "-test.run=^$")
	first.Env = append(os.Environ(), initEnv+"=1")
	first.Stdin, first.Stderr = in, os.Stderr
	first.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
	}
	out, err := first.StdoutPipe()
	if err != nil {
		n.T.Fatal(err)
	}
	if err := first.Start(); err != nil {
		n.T.Fatalf("boot node %s: %v", n.Name, err)
	}
	in.Close()
	ready := make([]byte, 3)
	if _, err := out.Read(ready); err != nil || string(ready) != "up\n" {
		n.T.Fatalf("boot node %s: %q, %v", n.Name, ready, err)
	}
	n.nsMu.Lock()
	defer n.nsMu.Unlock()
	n.init = first
	if n.ns, err = netns.GetFromPid(first.Process.Pid); err != nil {
		n.T.Fatalf("open network namespace: %v", err)
	}
	n.must("ip", "link", "set", "lo", "up")
	for _, l := range n.links {
		n.plug(l)
	}
	for _, dir := range n.private {
		n.mountPrivate(dir)
	}
}

// emptyRun empties the run directory but keeps it, because it may be a mount point.
func (n *Node) emptyRun() error {
	names, err := filepath.Glob(filepath.Join(n.run, "*"))
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(name))
	}
	return err
}

// PowerOff kills everything on the node at once. As in a real power cut, no FIN or RST reaches its
// peers. A disk from LimitDisk loses all writes that were not flushed. It does nothing if the node is already off.
func (n *Node) PowerOff() {
	if n.init == nil {
		return
	}
	for _, l := range n.links {
		l.unplug()
	}
	// The last process in the namespace would unmount its file systems. A storage process would then wait for itself.
	mounts, _ := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", n.init.Process.Pid)) // nil if it is gone already
	n.init.Process.Kill()                                                    //nolint:errcheck // it may be gone already
	n.stdin.Close()
	if n.disk != nil {
		n.onDisk("cut off", (*blockDisk).fail)
		defer n.onDisk("recover", (*blockDisk).remount)
	}
	if n.agent != nil {
		n.awaitExit() // must come first: init cannot exit until processes with parents outside the node are reaped
	}
	n.init.Wait() //nolint:errcheck // killed
	mounts.Close()
	n.nsMu.Lock()
	n.init = nil
	n.ns.Close()
	n.nsMu.Unlock()
}

// Command returns a command that runs on the node and dies with it.
func (n *Node) Command(name string, args ...string) *exec.Cmd {
	if n.machine != nil {
		return n.machine.command(name, args...)
	}
	enter := []string{"-t", fmt.Sprint(n.init.Process.Pid), "-n", "-m", "-p", "-u", "-i", "--", name}
	return exec.Command("nsenter", append(enter, args...)...)
}

// Follow runs a program on the node and calls each for every complete output line. It returns when
// the program exits, ctx is canceled, or the node loses power. It may be called during a power cut,
// and runs nothing if the node is off.
func (n *Node) Follow(ctx context.Context, each func(line string), name string, args ...string) {
	n.nsMu.Lock()
	if n.init == nil {
		n.nsMu.Unlock()
		return
	}
	cmd := n.Command(name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	n.nsMu.Unlock()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		n.T.Errorf("run %s on %s: %v", name, n.Name, err)
		return
	}
	defer cmd.Wait() //nolint:errcheck // it is killed in the end
	// Kill it, but read its remaining output: each line stands for an action that it performed.
	defer context.AfterFunc(ctx, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })()
	for lines := bufio.NewReader(out); ; {
		line, err := lines.ReadString('\n')
		if err != nil { // drop a final line that was cut short
			return
		}
		each(strings.TrimSuffix(line, "\n"))
	}
}

func (n *Node) must(name string, args ...string) {
	n.T.Helper()
	if out, err := n.Command(name, args...).CombinedOutput(); err != nil {
		n.T.Fatalf("%s %s on %s: %v: %s", name, strings.Join(args, " "), n.Name, err, out)
	}
}

// Output runs a program on the node and returns what it printed; a failure fails the test.
func (n *Node) Output(name string, args ...string) string {
	n.T.Helper()
	var out, errs bytes.Buffer
	cmd := n.Command(name, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		n.T.Fatalf("%s %s on %s: %v: %s%s", name, strings.Join(args, " "), n.Name, err, &out, &errs)
	}
	return out.String()
}

// Dial connects from the node's network namespace.
func (n *Node) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if n.machine != nil {
		return n.machine.dial(ctx, network, addr)
	}
	return inNetwork(n, func() (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, network, addr) })
}

// inNetwork runs open in the node's network namespace, where the socket then stays.
func inNetwork[S any](n *Node, open func() (S, error)) (socket S, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked: the thread ends in the other namespace
		n.nsMu.Lock()
		err = netns.Set(n.ns)
		n.nsMu.Unlock()
		if err == nil {
			socket, err = open()
		}
	}()
	<-done
	return socket, err
}

// Client returns an HTTP client on the node. It limits its connections: each dial costs a thread,
// and a backlog of dialing requests would starve the servers on a small machine.
func (n *Node) Client() *http.Client {
	const conns = 64
	return &http.Client{Timeout: n.patience(20 * time.Second), Transport: &http.Transport{DialContext: n.Dial, MaxConnsPerHost: conns, MaxIdleConnsPerHost: conns}}
}

func (n *Node) patience(d time.Duration) time.Duration { return d * time.Duration(max(1, n.Slow)) }

// Eventually polls ask until it returns nil. On timeout it fails the test with the last error. An expensive ask, such as one that
// runs the CLI, is polled less often, so that it leaves the processor to the nodes.
func (n *Node) Eventually(within time.Duration, what string, ask func() error) {
	n.T.Helper()
	deadline := time.Now().Add(n.patience(within))
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		began := time.Now()
		err := ask()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			n.T.Fatalf("not within %s: %s: %v", within, what, err)
		}
		time.Sleep(min(max(pause, 4*time.Since(began)), 4*pause))
	}
}

// DataDir returns the directory that survives a power cut.
func (n *Node) DataDir() string { return filepath.Join(n.Dir, "data") }

// RunDir returns the directory that a power cut empties.
func (n *Node) RunDir() string { return n.run }

func (n *Node) logFile() string { return filepath.Join(n.Dir, "agent.log") }

// cgroup returns the cgroup that contains all of the node's containers.
func (n *Node) cgroup() string { return "/holdfast-test-" + filepath.Base(n.Dir) }

// CgroupParent returns the cgroup under which the node's agent, or a similar program, creates
// container cgroups.
func (n *Node) CgroupParent() string { return n.cgroup() + "/agent" }

// raiseCPUWeight gives the node's containers together the CPU weight of 16 processes. With the
// default weight of one, compilers running next to the tests can stall containers for seconds.
func (n *Node) raiseCPUWeight() {
	for _, v := range []struct{ hierarchy, file, text string }{
		{"/sys/fs/cgroup/cpu", "cpu.shares", "16384"}, // cgroup v1
		{"/sys/fs/cgroup", "cpu.weight", "1600"},      // v2
	} {
		dir := v.hierarchy + n.cgroup()
		if _, err := os.Stat(v.hierarchy + "/cgroup.procs"); err == nil && os.MkdirAll(dir, 0o755) == nil {
			os.WriteFile(filepath.Join(dir, v.file), []byte(v.text), 0o644) //nolint:errcheck // best effort
		}
	}
}

// Socket returns the path of the node's API socket.
func (n *Node) Socket() string { return filepath.Join(n.run, "api.sock") }

// dumpEvents logs the node's events, if its agent still responds.
func (n *Node) dumpEvents() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	client := api.Dial(n.Socket())
	defer client.Close()
	var text strings.Builder
	for e, err := range client.Events(ctx, api.EventsRequest{Tail: 100}) {
		if err != nil {
			fmt.Fprintln(&text, err)
			break
		}
		fmt.Fprintf(&text, "%s %s %s: %s\n", e.Time.Format(time.StampMilli), e.Type, cmp.Or(e.Replica, e.Service), e.Message)
	}
	Attach(n.T, fmt.Sprintf("events at %s:\n%s", n.Name, &text))
}

// Attach logs long evidence of a failed test. If HOLDFAST_TEST_LOGS names a file, it goes there instead, so that the test's output
// ends with the reason for the failure.
func Attach(t TB, text string) {
	t.Helper()
	if test, ok := t.(testing.TB); ok {
		if f, err := os.OpenFile(os.Getenv("HOLDFAST_TEST_LOGS"), os.O_WRONLY|os.O_APPEND, 0); err == nil {
			defer f.Close()
			fmt.Fprintf(f, "### %s\n%s\n", test.Name(), text)
			return
		}
	}
	t.Log(text)
}

// logs returns the tail of the log of each Holdfast process on the node.
func (n *Node) logs() string {
	const most = 16 << 10
	var all strings.Builder
	for _, dir := range []string{n.Dir, n.DataDir(), filepath.Join(n.DataDir(), "containers")} {
		logs, _ := filepath.Glob(filepath.Join(dir, "*.log"))
		for _, log := range logs {
			text, _ := os.ReadFile(log)
			fmt.Fprintf(&all, "%s of %s:\n%s\n", filepath.Base(log), n.Name, text[max(0, len(text)-most):])
		}
	}
	return all.String()
}
