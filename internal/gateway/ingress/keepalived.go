package ingress

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Keepalived is the node's own keepalived process. It is independent of a keepalived service on the same machine.
type Keepalived struct {
	Dir          string // for its configuration, log and PID files; emptied by a reboot
	CgroupParent string

	loaded []byte // the configuration that this agent last gave it
	failed time.Time
	err    error // of the start that failed
}

// Files in Keepalived.Dir. Besides these, each floating IP has a file that is named after it and holds its priority; see also routedFile.
const (
	configFile   = "keepalived.conf"
	logFile      = "keepalived.log"
	parentFile   = "keepalived.pid"
	childFile    = "vrrp.pid"
	watchdogFile = "agent-alive" // the agent keeps creating it, and keepalived keeps removing it
)

const (
	systemPath     = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	maxLogBytes    = 1 << 20
	processTimeout = 10 * time.Second
)

// instance is this node's part in the election for one floating IP.
type instance struct {
	address      netip.Addr
	device       string
	routerID     uint8
	source       netip.Addr // of advertisements
	sourceDevice string
	peers        []netip.Addr
	priority     int
}

// unicastPeers is never empty, because keepalived would then multicast, and could disturb the segment's routers.
func (in instance) unicastPeers() (peers []string) {
	for _, p := range in.peers {
		peers = append(peers, p.String())
	}
	switch {
	case len(peers) > 0:
		return peers
	case in.source.Is4():
		return []string{"127.0.0.1"}
	}
	return []string{"::1"}
}

// addressBlocks renders the instance's addresses. An advertisement must list one of its own family, so a floating IP of the other
// family follows a placeholder on the loopback interface.
func (in instance) addressBlocks() string {
	const block = "  %s {\n    %s dev %s\n  }\n"
	if in.address.Is4() == in.source.Is4() {
		return fmt.Sprintf(block, "virtual_ipaddress", in.address, in.device)
	}
	placeholder := fmt.Sprint("fe80::112:", in.routerID)
	if in.source.Is4() {
		placeholder = fmt.Sprint("127.112.0.", in.routerID)
	}
	return fmt.Sprintf(block+block, "virtual_ipaddress", placeholder, "lo scope host", "virtual_ipaddress_excluded", in.address, in.device)
}

func (k *Keepalived) file(name string) string { return filepath.Join(k.Dir, name) }

// routedFile exists while the hook has routed addr to this node. Without it, a new agent that cannot reach the provider would give up
// an address that works.
func (k *Keepalived) routedFile(addr netip.Addr) string { return k.file(addr.String() + ".routed") }

// config renders keepalived.conf(5). Advertisements are unicast, because cloud networks do not forward multicast. A backup takes
// over after it has missed three of them.
func (k *Keepalived) config(instances []instance) []byte {
	text := fmt.Appendf(nil, `global_defs {
  vrrp_version 3
  vrrp_priority -15
  max_auto_priority -1
  vrrp_garp_master_delay 1
  vrrp_garp_master_refresh 10
  vrrp_higher_prio_send_advert true
  script_user root
  enable_script_security
}
vrrp_script agent {
  script "/bin/rm '%s'"
  interval 1
  timeout 5
  fall 5
  weight %d
}
`, k.file(watchdogFile), -noAgentPenalty)
	for _, in := range instances {
		text = fmt.Appendf(text, `track_file priority%[1]d {
  file "%[2]s"
}
vrrp_instance %[3]s {
  virtual_router_id %[1]d
  interface %[4]s
  unicast_src_ip %[5]s
  check_unicast_src
  unicast_peer {
    %[6]s
  }
  advert_int 0.5
  priority 1
  track_file {
    priority%[1]d
  }
  track_script {
    agent
  }
%[7]s}
`, in.routerID, k.file(in.address.String()), in.address, in.sourceDevice, in.source, strings.Join(in.unicastPeers(), "\n    "), in.addressBlocks())
	}
	return text
}

// apply makes keepalived run exactly the given instances. It must be called every second, or keepalived takes the agent for dead.
func (k *Keepalived) apply(ctx context.Context, instances []instance) error {
	if len(instances) == 0 {
		return k.Stop(ctx)
	}
	config := k.config(instances)
	files := map[string][]byte{configFile: config, watchdogFile: nil}
	for _, in := range instances {
		files[in.address.String()] = fmt.Appendln(nil, in.priority-1) // it is added to the configured priority
	}
	if err := k.write(files); err != nil {
		return fmt.Errorf("configure keepalived: %w", err)
	}
	switch pid := k.pid(parentFile); {
	case pid == 0 && time.Since(k.failed) < retryAfter:
		return k.err
	case pid == 0:
		if k.err = k.start(ctx); k.err != nil {
			k.failed = time.Now()
			return errors.Join(k.err, k.releaseExcept(nil))
		}
	case !bytes.Equal(config, k.loaded):
		if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
			return fmt.Errorf("reload keepalived: %w", err)
		}
	default: // it has had the time to reload
		return k.releaseExcept(instances)
	}
	k.loaded = config
	return nil
}

// write updates the files that differ, and bounds the log.
func (k *Keepalived) write(files map[string][]byte) error {
	if err := os.MkdirAll(k.Dir, 0o700); err != nil {
		return err
	}
	for name, text := range files {
		if had, err := os.ReadFile(k.file(name)); err == nil && bytes.Equal(had, text) {
			continue
		}
		if err := durable.Write(k.file(name), text); err != nil {
			return err
		}
	}
	if info, err := os.Stat(k.file(logFile)); err == nil && info.Size() > maxLogBytes {
		return os.Truncate(k.file(logFile), 0)
	}
	return nil
}

// pid returns the PID in the named file if that process is this keepalived, and otherwise 0.
func (k *Keepalived) pid(name string) int {
	text, _ := os.ReadFile(k.file(name))
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); !bytes.Contains(args, []byte("--use-file="+k.file(configFile))) {
		return 0
	}
	return pid
}

// start runs keepalived detached, and returns when its VRRP process runs.
func (k *Keepalived) start(ctx context.Context) error {
	program, err := exec.LookPath("keepalived")
	if err != nil {
		return errors.New("keepalived is not installed: run apt install keepalived on this node")
	}
	if err := k.terminate(ctx); err != nil { // the VRRP process may have outlived its parent
		return err
	}
	log, err := os.OpenFile(k.file(logFile), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(program, "--vrrp", "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog",
		"--use-file="+k.file(configFile), "--pid="+k.file(parentFile), "--vrrp_pid="+k.file(childFile))
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setsid: true}
	cmd.Env = []string{"PATH=" + systemPath} // without the agent's NOTIFY_SOCKET
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start keepalived: %w", err)
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		close(exited)
	}()
	for timeout := time.After(processTimeout); k.pid(childFile) == 0; {
		select {
		case <-exited:
			return fmt.Errorf("keepalived did not start (%v): see %s", cmd.ProcessState, log.Name())
		case <-timeout:
			_ = cmd.Process.Kill() // it may have exited
		case <-time.After(100 * time.Millisecond): // long enough for it to reject its configuration
		}
	}
	for _, pid := range []int{cmd.Process.Pid, k.pid(childFile)} {
		if pid != 0 {
			_ = native.EnterCgroup(k.CgroupParent, "keepalived", pid) // it works in the agent's cgroup too
		}
	}
	return nil
}

// terminate ends keepalived's processes. On SIGTERM, a holder tells the other nodes to take over at once.
func (k *Keepalived) terminate(ctx context.Context) error {
	for _, name := range []string{parentFile, childFile} {
		if pid := k.pid(name); pid != 0 {
			grace, cancel := context.WithTimeout(ctx, processTimeout/2)
			err := pidfd.Terminate(grace, pid)
			if cancel(); err != nil {
				err = pidfd.Kill(ctx, pid)
			}
			if err != nil {
				return fmt.Errorf("stop keepalived: %w", err)
			}
		}
		if err := os.RemoveAll(k.file(name)); err != nil {
			return err
		}
	}
	return nil
}

// releaseExcept removes the other floating IPs from the machine. keepalived leaves them behind if it is killed.
func (k *Keepalived) releaseExcept(keep []instance) error {
	files, _ := os.ReadDir(k.Dir) // it is missing if there never was one
	for _, f := range files {
		addr, err := netip.ParseAddr(f.Name())
		if err != nil || slices.ContainsFunc(keep, func(in instance) bool { return in.address == addr }) {
			continue
		}
		if err := release(addr); err != nil {
			return fmt.Errorf("release %s: %w", addr, err)
		}
		if err := os.Remove(k.file(f.Name())); err != nil {
			return err
		}
	}
	return nil
}

// Stop ends keepalived, if it runs, and releases the node's floating IPs.
func (k *Keepalived) Stop(ctx context.Context) error {
	if err := k.terminate(ctx); err != nil {
		return err
	}
	if err := k.releaseExcept(nil); err != nil {
		return err
	}
	return os.RemoveAll(k.Dir)
}
