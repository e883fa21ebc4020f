// Package doctor checks that a machine can run an agent, and lists the problems of a running node.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"
	"github.com/opencontainers/cgroups"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/image/erofs"
	"github.com/holdfast/holdfast/internal/network"
	resolve "github.com/holdfast/holdfast/internal/network/dns"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config is the part of an agent's configuration that Preflight checks.
type Config struct {
	DataDir                       string
	HTTP, HTTPS, Listen, Registry string // addresses, or "off"
	Resolvers                     []netip.AddrPort
	Gateway                       *gatewayproc.Client
}

// Preflight checks that this machine can run an agent with cfg. It also checks the ports, unless
// the agent is running. It changes nothing and takes a few seconds at most.
func Preflight(ctx context.Context, cfg Config, running bool) []api.Check {
	checks := []func(context.Context, Config) api.Check{
		checkKernel, checkCgroups, checkNamespaces, checkAppArmor, checkFirewall, checkImages, checkDisk, checkMemory, checkResolvers, checkClock,
		checkUnit, checkVMs, checkReplication,
	}
	found := make([]api.Check, 0, len(checks))
	for _, check := range checks {
		found = append(found, check(ctx, cfg))
	}
	if running {
		return found
	}
	return append(found, checkPorts(ctx, cfg)...)
}

func checkPorts(ctx context.Context, cfg Config) []api.Check {
	var found []api.Check
	last, _ := cfg.Gateway.Ports(ctx) // the gateway keeps running without an agent
	for _, p := range []struct {
		flag, addr, why string
		routes          gateway.Scheme
	}{
		{"http", cfg.HTTP, "routes", gateway.HTTP},
		{"https", cfg.HTTPS, "routes with TLS", gateway.HTTPS},
		{"listen", cfg.Listen, "other nodes", ""},
		{"registry", cfg.Registry, "docker push", ""},
	} {
		if p.addr == "off" {
			continue
		}
		c := api.Check{What: "port", Found: fmt.Sprintf("%s is free, for %s", p.addr, p.why)}
		var listen net.ListenConfig
		l, err := listen.Listen(ctx, "tcp", p.addr)
		switch {
		case err == nil:
			l.Close()
		case p.routes != "" && slices.ContainsFunc(last, func(s gateway.PortStatus) bool { return s.Routes == p.routes && s.Error == "" }):
			c.Found = fmt.Sprintf("%s is held by the gateway, for %s: it keeps running without the agent", p.addr, p.why)
		default:
			_, port, _ := net.SplitHostPort(p.addr)
			c.Found = fmt.Sprintf("%s, for %s: %v", p.addr, p.why, err)
			c.Advice = fmt.Sprintf("ss -ltnp 'sport = :%s' shows the program; stop it, or run the agent with another --%s", port, p.flag)
		}
		found = append(found, c)
	}
	return found
}

// oldestKernel is the oldest supported kernel, that of Debian 12.
var oldestKernel = [2]int{6, 1}

func checkKernel(context.Context, Config) api.Check {
	var name unix.Utsname
	var release [2]int
	c := api.Check{What: "kernel", Severe: true}
	if err := unix.Uname(&name); err != nil {
		c.Found, c.Advice = err.Error(), "run holdfast on Linux"
		return c
	}
	text := unix.ByteSliceToString(name.Release[:])
	c.Found = "Linux " + text
	if _, err := fmt.Sscanf(text, "%d.%d", &release[0], &release[1]); err == nil && slices.Compare(release[:], oldestKernel[:]) < 0 {
		c.Advice = fmt.Sprintf("Linux %d.%d or newer is needed: install the distribution's newer kernel", oldestKernel[0], oldestKernel[1])
	}
	return c
}

func checkCgroups(context.Context, Config) api.Check {
	c := api.Check{What: "cgroups", Found: "version 2", Severe: true}
	if !cgroups.IsCgroup2UnifiedMode() {
		c.Found = "version 1"
	}
	all, err := cgroups.GetAllSubsystems()
	if err != nil {
		c.Found, c.Advice = err.Error(), "mount cgroup2 at /sys/fs/cgroup, as systemd does"
		return c
	}
	var lacking []string
	for _, need := range []string{"cpu", "memory", "pids"} {
		if !slices.Contains(all, need) {
			lacking = append(lacking, need)
		}
	}
	if len(lacking) > 0 {
		c.Found += ", without " + strings.Join(lacking, ", ")
		c.Advice = "boot with cgroup_enable=memory if the kernel command line disables it; in a container, the host must delegate the controllers"
	}
	return c
}

func checkNamespaces(context.Context, Config) api.Check {
	c := api.Check{What: "user namespaces", Severe: true}
	text, err := os.ReadFile("/proc/sys/user/max_user_namespaces")
	most, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	c.Found = fmt.Sprintf("at most %d", most)
	if err != nil || most == 0 {
		c.Found, c.Advice = "are disabled", "sysctl -w user.max_user_namespaces=30000, and persist the setting in /etc/sysctl.d"
	}
	return c
}

func checkAppArmor(context.Context, Config) api.Check {
	c := api.Check{What: "AppArmor", Found: "confines containers"}
	if !new(apparmor.Node).Enabled() {
		c.Found = "is off"
	} else if _, err := exec.LookPath("apparmor_parser"); err != nil {
		c.Found, c.Advice = "is on, but cannot confine containers: "+err.Error(), "apt-get install apparmor"
	}
	return c
}

func checkFirewall(context.Context, Config) api.Check {
	c := api.Check{What: "firewall", Found: "nftables is available", Severe: true}
	if err := network.Probe(); err != nil {
		c.Found, c.Advice = err.Error(), "modprobe nf_tables; run holdfast node doctor as root"
	}
	return c
}

// checkImages reports how images are stored. Both ways work.
func checkImages(_ context.Context, cfg Config) api.Check {
	c := api.Check{What: "images", Found: "are mounted as one file each"}
	if erofs.Probe(nearestExisting(cfg.DataDir)) != nil {
		c.Found = "are unpacked to directories: Linux 6.12 can mount them without unpacking"
	}
	return c
}

// nearestExisting returns dir, or its nearest ancestor that exists.
func nearestExisting(dir string) string {
	for {
		if _, err := os.Stat(dir); err == nil || dir == "/" {
			return dir
		}
		dir = filepath.Dir(dir)
	}
}

const (
	minDisk   = 2 << 30
	minMemory = 200 << 20
)

func checkDisk(_ context.Context, cfg Config) api.Check {
	c := api.Check{What: "disk"}
	disk, err := diskspace.Of(nearestExisting(cfg.DataDir))
	if err != nil {
		c.Found, c.Advice = err.Error(), "run the agent with another --data"
		return c
	}
	c.Found = fmt.Sprintf("%.1f GiB are free for %s", float64(disk.Free)/(1<<30), cfg.DataDir)
	switch {
	case disk.Free < minDisk:
		c.Advice = "free disk space: holdfast image prune removes unused images"
	case disk.InodePercent >= 99:
		c.Found += ", but few inodes are left"
		c.Advice = "remove small files: holdfast image prune removes unused images"
	}
	return c
}

func checkMemory(context.Context, Config) api.Check {
	c := api.Check{What: "memory"}
	left, err := MemoryAvailable()
	c.Found = fmt.Sprintf("%d MiB are available", left>>20)
	if err != nil || left < minMemory {
		c.Advice = "stop other programs or add memory: Holdfast itself uses about 100 MiB"
	}
	return c
}

// MemoryAvailable returns the kernel's MemAvailable in bytes.
func MemoryAvailable() (int64, error) {
	text, err := os.ReadFile("/proc/meminfo")
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	kib, _ := strconv.ParseInt(strings.Fields(rest + " 0")[0], 10, 64)
	return kib << 10, err
}

func checkResolvers(ctx context.Context, cfg Config) api.Check {
	c := api.Check{What: "resolvers"}
	servers := cfg.Resolvers
	if len(servers) == 0 {
		text, _ := os.ReadFile("/etc/resolv.conf")
		servers = resolve.Upstreams(text)
	}
	if len(servers) == 0 {
		c.Found, c.Advice = "no servers are configured", "add one to /etc/resolv.conf, or run the agent with --dns"
		return c
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	answers := make(chan netip.AddrPort, len(servers))
	failures := make(chan error, len(servers))
	for _, s := range servers {
		go func() {
			query := new(dns.Msg).SetQuestion(".", dns.TypeNS)
			if _, _, err := new(dns.Client).ExchangeContext(ctx, query, s.String()); err != nil {
				failures <- err
				return
			}
			answers <- s
		}()
	}
	var failed error
	for range servers {
		select {
		case s := <-answers:
			c.Found = s.Addr().String() + " responds"
			return c
		case err := <-failures:
			failed = cmp.Or(failed, err)
		}
	}
	c.Found, c.Advice = "no server responds: "+failed.Error(), "containers cannot resolve external names: check /etc/resolv.conf, or run the agent with --dns"
	return c
}

func checkClock(context.Context, Config) api.Check {
	c := api.Check{What: "clock", Found: "is synchronised"}
	if state, err := unix.Adjtimex(&unix.Timex{}); err != nil || state == unix.TIME_ERROR {
		c.Found = "is not synchronised"
		c.Advice = "timedatectl set-ntp true; a wrong clock causes certificates and other nodes to be rejected"
	}
	return c
}

func checkUnit(ctx context.Context, _ Config) api.Check {
	c := api.Check{What: "start"}
	state, err := exec.CommandContext(ctx, "systemctl", "is-enabled", "holdfast.service").Output()
	if err == nil && strings.TrimSpace(string(state)) == "enabled" {
		c.Found = "the agent starts at boot"
		return c
	}
	c.Found, c.Advice = "the agent does not start at boot", "holdfast agent install"
	return c
}

func checkVMs(_ context.Context, cfg Config) api.Check {
	c := api.Check{What: "virtual machines"}
	switch s, err := vm.DirIn(cfg.DataDir).Check(); {
	case errors.Is(err, vm.ErrNotSetUp):
		c.Found = "not set up: for isolation: vm, holdfast node vm setup installs " + strings.Join(append(shim.MissingPackages(), "a guest kernel"), ", ")
	case errors.Is(err, os.ErrPermission):
		c.Found = "unknown: only root can check"
	case err != nil:
		c.Found, c.Advice = err.Error(), "run holdfast node vm setup"
	case s.Accelerator == holdfast.Emulation:
		c.Found, c.Advice = "emulated, with Linux "+s.Kernel, "emulation is not a security boundary: enable KVM and run holdfast node vm setup"
	default:
		c.Found = "KVM, with Linux " + s.Kernel
	}
	return c
}
