package netlab

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/proxy"
	"golang.org/x/sys/unix"
)

// Machine is a node that runs stock Debian in QEMU, with its own kernel, systemd, AppArmor and
// firewalls. It starts without an agent. The Node methods that query the agent, run commands and
// dial work as usual. Those that start or stop the agent do not, because systemd manages it.
type Machine struct {
	*Node
	dir   string // holds its disk, kernel and key
	port  string // host port forwarded to its SSH server
	proxy string // host port of a SOCKS proxy into the machine
	// ClusterPort is forwarded from the same port on the host's loopback address, as by a cloud provider's NAT.
	ClusterPort string
	Web         string // host URL that reaches its port 80 as an external client
}

// emulated is the slowdown of a machine without hardware virtualization.
const emulated = 10

// BootMachine boots a new machine with the given Debian release. The first call builds the disk
// image, which takes minutes.
func BootMachine(t TB, suite string) *Machine {
	t.Helper()
	return bootMachine(t, suite)
}

// BootMachine boots a machine with the given Debian release as the segment's next node, and connects its second interface. A cluster
// should have only one: several emulated machines starve each other until they lose their leases.
func (s *Segment) BootMachine(suite string) *Machine {
	s.T.Helper()
	tap := "hf" + freePort(s.T)
	m := bootMachine(s.T, suite, "-nic", "tap,model=virtio,mac=02:00:00:00:00:01,script=no,downscript=no,ifname="+tap)
	s.hostMust("link", "set", tap, "netns", fmt.Sprint(s.hub.init.Process.Pid))
	s.hub.must("ip", "link", "set", tap, "master", "br0", "up")
	addr := netip.PrefixFrom(s.nextAddress(), s.Prefix.Bits())
	s.Nodes = append(s.Nodes, m.Node)
	m.Name, m.links = fmt.Sprint("n", len(s.Nodes)), []link{{segment: s, device: "eth1", addr: addr, port: tap}}
	m.Output("sh", "-ec", `printf 'auto eth1\niface eth1 inet static\n address %s\n' $0 >>/etc/network/interfaces; ifup eth1`, addr.String())
	return m
}

func bootMachine(t TB, suite string, options ...string) *Machine {
	t.Helper()
	run, err := os.MkdirTemp("", "hf")
	if err != nil {
		t.Fatal(err)
	}
	m := &Machine{Node: &Node{T: t, Name: suite, Dir: run, run: run}, dir: disk(t, suite), port: freePort(t), proxy: freePort(t)}
	web := freePort(t)
	m.Web = "http://127.0.0.1:" + web
	m.machine, m.ClusterPort = m, freePort(t)
	accelerator := "kvm"
	if !hasKVM() {
		accelerator, m.Slow = "tcg,thread=multi", emulated
	}
	qemu := exec.Command("qemu-system-x86_64", "-machine", "q35", "-accel", accelerator, "-cpu", "max,la57=off", "-smp", "2", "-m", "2560",
		"-kernel", m.file("kernel"), "-initrd", m.file("initrd"), "-append", "root=/dev/vda rw console=ttyS0 net.ifnames=0",
		"-drive", "file="+m.file("disk")+",format=raw,if=virtio,snapshot=on,cache=unsafe", "-device", "virtio-rng-pci", // what it writes is thrown away
		"-nic", "user,model=virtio,hostfwd=tcp:127.0.0.1:"+m.port+"-:22,hostfwd=tcp:127.0.0.1:"+web+"-:80,hostfwd=tcp:127.0.0.1:"+m.ClusterPort+"-:"+m.ClusterPort,
		"-display", "none", "-monitor", "unix:"+filepath.Join(run, "monitor")+",server,nowait", "-serial", "file:"+filepath.Join(run, "console"))
	qemu.Args = append(qemu.Args, options...)
	qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var complaint bytes.Buffer
	qemu.Stderr = &complaint
	started, exited := make(chan error), make(chan struct{})
	go func() {
		defer close(exited)
		runtime.LockOSThread() // Pdeathsig follows the thread, and other threads end after they enter a node's namespace
		started <- qemu.Start()
		qemu.Wait() //nolint:errcheck // it is killed
	}()
	if err := <-started; err != nil {
		t.Fatalf("%v: `make run SUITE=machines` installs it", err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			text := m.console()
			t.Logf("%s\n%s\n%s", complaint.String(), text[max(0, len(text)-4<<10):], m.Try(run, "events").Out)
		}
		qemu.Process.Kill() //nolint:errcheck // it may be gone already
		<-exited
		os.RemoveAll(run) //nolint:errcheck // best-effort cleanup
	})
	m.connect()
	return m
}

// hasKVM reports whether hardware virtualization works. Inside a VM, /dev/kvm may exist and still
// fail to boot a guest.
func hasKVM() bool {
	cpus, _ := os.ReadFile("/proc/cpuinfo")
	return !bytes.Contains(cpus, []byte(" hypervisor")) && unix.Access("/dev/kvm", unix.W_OK) == nil
}

func (m *Machine) file(name string) string { return filepath.Join(m.dir, name) }

// console returns the machine's console output since power-on.
func (m *Machine) console() string {
	text, _ := os.ReadFile(filepath.Join(m.run, "console"))
	return string(text)
}

// disk returns the directory of a release's disk image, building it if there is none for the
// current recipe.
func disk(t TB, suite string) string {
	t.Helper()
	recipe := filepath.Join(Repository(t), "scripts", "machine")
	text, err := os.ReadFile(recipe)
	if err != nil {
		t.Fatal(err)
	}
	all := filepath.Join(Repository(t), "bin", "machines")
	dir := filepath.Join(all, fmt.Sprintf("%s-%.4x", suite, sha256.Sum256(text)))
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	if err := os.MkdirAll(all, 0o755); err != nil {
		t.Fatal(err)
	}
	making, err := os.MkdirTemp(all, "new-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(making)
	t.Logf("making a disk of Debian %s, once", suite)
	if out, err := exec.Command(recipe, suite, making).CombinedOutput(); err != nil {
		t.Fatalf("make a disk: %v: %s", err, out)
	}
	if err := os.Rename(making, dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

func freePort(t TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	return port
}

// ssh returns a command that connects to the machine as user and runs script, if it is not "".
func (m *Machine) ssh(user, script string, options ...string) *exec.Cmd {
	args := append([]string{
		"-F", "none", "-i", m.file("key"), "-p", m.port, "-l", user, "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
		"-o", "LogLevel=ERROR", "-o", "BatchMode=yes", "-o", "ConnectTimeout=60",
	}, options...)
	args = append(args, "127.0.0.1")
	if script != "" {
		args = append(args, script)
	}
	return exec.Command("ssh", args...)
}

// NodeAdd returns the arguments of `holdfast node add` that reach the machine as user.
func (m *Machine) NodeAdd(user string) []string {
	return []string{
		"node", "add", "-F", "none", "-i", m.file("key"), "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
		"ssh://" + user + "@127.0.0.1:" + m.port,
	}
}

// Login runs a shell script in a new login session of user, and returns its output and exit code.
func (m *Machine) Login(user, script string) (output string, code int) {
	cmd := m.ssh(user, script)
	out, _ := cmd.CombinedOutput() // the exit code is returned instead
	return string(out), cmd.ProcessState.ExitCode()
}

// master returns an ssh command for root's shared master connection, which saves other commands a
// login.
func (m *Machine) master(script string, options ...string) *exec.Cmd {
	return m.ssh("root", script, append(options, "-S", filepath.Join(m.run, "ssh"))...)
}

func (m *Machine) command(name string, args ...string) *exec.Cmd {
	line := ""
	for _, word := range append([]string{name}, args...) {
		line += "'" + strings.ReplaceAll(word, "'", `'\''`) + "' "
	}
	return m.master(line)
}

func (m *Machine) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	d, err := proxy.SOCKS5("tcp", "127.0.0.1:"+m.proxy, nil, proxy.Direct)
	if err != nil {
		return nil, err
	}
	return d.(proxy.ContextDialer).DialContext(ctx, network, addr)
}

// connect waits until the machine has booted and forwards its agent's socket to the host.
func (m *Machine) connect() {
	m.T.Helper()
	m.Eventually(time.Minute, "the machine boots", func() error {
		return m.master("", "-M", "-N", "-f", "-D", m.proxy, "-L", m.Socket()+":/run/holdfast/api.sock",
			"-o", "StreamLocalBindUnlink=yes", "-o", "ExitOnForwardFailure=yes").Run()
	})
}

func (m *Machine) bootID() string {
	out, _ := m.command("cat", "/proc/sys/kernel/random/boot_id").Output() // none while it is down
	return string(out)
}

// Reboot reboots the machine through systemd and waits until it is up. It returns the console
// output of the shutdown.
func (m *Machine) Reboot() string {
	m.T.Helper()
	before, printed := m.bootID(), len(m.console())
	m.command("systemctl", "reboot").Run() //nolint:errcheck // the connection may end first
	m.Eventually(2*time.Minute, "the machine goes down", func() error {
		if strings.Contains(m.console()[printed:], "reboot: Restarting system") {
			return nil
		}
		return errors.New("it is up")
	})
	down := m.console()[printed:]
	m.master("", "-O", "exit").Run() //nolint:errcheck // the connection may have ended
	m.connect()
	if m.bootID() == before {
		m.T.Errorf("%s has not rebooted", m.Name)
	}
	return down
}

// PowerOff halts the machine at once. It loses its memory, but not what its disk has cached.
func (m *Machine) PowerOff() {
	m.T.Helper()
	m.monitor("stop")
	m.master("", "-O", "exit").Run() //nolint:errcheck // the connection may have ended
}

// PowerOn boots the machine after PowerOff, and waits until it is up.
func (m *Machine) PowerOn() {
	m.T.Helper()
	m.monitor("system_reset")
	m.monitor("cont")
	m.connect()
}

// monitor runs a command of QEMU's monitor.
func (m *Machine) monitor(command string) {
	m.T.Helper()
	conn, err := net.Dial("unix", filepath.Join(m.run, "monitor"))
	if err == nil {
		defer conn.Close()
		_, err = fmt.Fprintln(conn, command)
	}
	for in, prompts := bufio.NewReader(conn), 0; err == nil && prompts < 2; {
		var text string
		if text, err = in.ReadString(')'); strings.HasSuffix(text, "(qemu)") {
			prompts++
		}
	}
	if err != nil {
		m.T.Fatalf("%s %s: %v", command, m.Name, err)
	}
}
