package validate

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func process(at At, p *holdfast.Process) {
	if p.WorkingDir != "" && !strings.HasPrefix(p.WorkingDir, "/") {
		at.Key("working_dir").bad("%q must be an absolute path in the container", p.WorkingDir)
	}
	if p.OOMScoreAdj < -1000 || p.OOMScoreAdj > 1000 {
		at.Key("oom_score_adj").bad("must be between -1000 and 1000")
	}
	if p.StopSignal != "" && !validSignal(p.StopSignal) {
		at.Key("stop_signal").bad("unknown signal %q: write a name such as SIGTERM, or a number from 1 to 64", p.StopSignal)
	}
	for _, v := range p.Env {
		name, _, _ := strings.Cut(v, "=")
		at.Key("environment", name).problem(EnvProblem(name))
	}
	if _, err := strconv.ParseUint(cmp.Or(p.Umask, "0"), 8, 9); err != nil {
		at.Key("umask").bad("must be between 0 and 0777")
	}
	at.Key("stop_grace_period").Duration(p.StopGrace)
}

func security(at At, s *holdfast.Spec) {
	c := &s.Security
	namespace(at, "userns_mode", c.UserNS, "host")
	namespace(at, "pid", c.PID, "host")
	namespace(at, "ipc", c.IPC, "host", "private", "shareable")
	namespace(at, "uts", c.UTS, "host")
	namespace(at, "cgroup", c.CgroupNS, "host", "private")
	notNegative(at.Key("shm_size"), c.ShmBytes)
	if c.Privileged && c.Seccomp != "" && c.Seccomp != "unconfined" {
		at.Key("security_opt").cannot("a privileged container has no seccomp profile: replace privileged with cap_add and devices, or remove the profile")
	}
	if c.Privileged && len(c.CapDrop) > 0 {
		at.Key("cap_drop").cannot("a privileged container has all capabilities: replace privileged with cap_add and devices, or remove cap_drop")
	}
	for _, name := range sortedKeys(c.Sysctls) {
		if strings.Contains(name, "..") || strings.Contains(name, "//") || !slices.ContainsFunc(namespacedSysctls, func(p string) bool { return strings.HasPrefix(name, p) }) {
			at.Key("sysctls", name).bad("is not a namespaced sysctl: set it on the node (sysctl -w %s=…)", name)
		} else if strings.HasPrefix(name, "net.") && s.NetworkMode == "host" {
			at.Key("sysctls", name).bad("with network_mode host it would change the node's network: set it on the node")
		}
	}
	for _, limit := range c.Ulimits {
		name := limit.Name
		switch {
		case !slices.Contains(ulimitNames, name):
			at.Key("ulimits", name).bad("unknown limit%s", DidYouMean(name, ulimitNames))
		case limit.Hard >= 0 && (limit.Soft > limit.Hard || limit.Soft < 0):
			at.Key("ulimits", name).bad("soft limit %d is above the hard limit %d", limit.Soft, limit.Hard)
		case limit.Soft < -1 || limit.Hard < -1:
			at.Key("ulimits", name).bad("a limit must be -1 (unlimited) or more")
		}
	}
	for i, dev := range c.Devices {
		if !strings.HasPrefix(dev.Source, "/") {
			at.Key("devices", i).Item(dev.Source).cannot("%q is not a device path: only paths such as /dev/fuse are supported, not CDI names", dev.Source)
		}
		if strings.Trim(dev.Permissions, "rwm") != "" {
			at.Key("devices", i).Item(dev.Source).bad("permissions %q: use a combination of r, w and m", dev.Permissions)
		}
	}
	for i, rule := range c.DeviceCgroupRule {
		f := strings.Fields(rule)
		if len(f) != 3 || !strings.Contains("a b c", f[0]) || !strings.Contains(f[1], ":") || strings.Trim(f[2], "rwm") != "" {
			at.Key("device_cgroup_rules", i).Item(rule).bad("%q is not a rule: write type major:minor access, such as c 1:3 mr", rule)
		}
	}
}

// namespace checks that mode is one of a namespace's modes.
func namespace(at At, key, mode string, modes ...string) {
	if mode != "" && !slices.Contains(modes, mode) {
		if strings.HasPrefix(mode, "service:") || strings.HasPrefix(mode, "container:") {
			at.Key(key).cannot("%q: containers cannot share this namespace; only network_mode can name a service", mode)
		} else {
			at.Key(key).cannot("%q is not supported: use %s, or remove it", mode, OrList(modes))
		}
	}
}

var capabilityNames = strings.Fields(`ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN
	DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD
	NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYS_ADMIN SYS_BOOT SYS_CHROOT
	SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG SYSLOG WAKE_ALARM`)

// namespacedSysctls are the prefixes of sysctls that apply per container instead of per node.
var namespacedSysctls = []string{
	"net.", "fs.mqueue.", "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shm", "kernel.domainname",
	"kernel.hostname",
}

var ulimitNames = strings.Fields(`as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime
	sigpending stack`)

// Capability checks a capability's name and returns it as Docker writes it: in upper case, without CAP_.
func Capability(at At, name string) string {
	n := strings.TrimPrefix(strings.ToUpper(name), "CAP_")
	if !slices.Contains(capabilityNames, n) {
		at.Item(name).bad("unknown capability %q%s", name, DidYouMean(n, capabilityNames))
	}
	return n
}

var cpuSet = regexp.MustCompile(`^\d+(-\d+)?(,\d+(-\d+)?)*$`)

func resources(at At, r *holdfast.Resources) {
	notNegative(at.Key("cpus"), r.CPUs, r.ReservedCPUs)
	notNegative(at.Key("mem_limit"), r.MemoryBytes)
	notNegative(at.Key("mem_reservation"), r.MemoryLowBytes, r.ReservedMemBytes)
	if r.CPUs > 0 && r.ReservedCPUs > r.CPUs {
		at.Key("deploy", "resources", "reservations", "cpus").bad("%g reserved is more than the limit of %g", r.ReservedCPUs, r.CPUs)
	}
	if r.MemoryBytes > 0 && r.ReservedMemBytes > r.MemoryBytes {
		at.Key("deploy", "resources", "reservations", "memory").bad("the reservation exceeds the limit")
	}
	if r.PIDs < -1 {
		at.Key("pids_limit").bad("must be a number of processes, or -1 for no limit")
	}
	if r.CPUSet != "" && !cpuSet.MatchString(r.CPUSet) {
		at.Key("cpuset").bad("%q is not a list of CPUs such as 0-3,5", r.CPUSet)
	}
	if r.CPUShares < 0 || r.CPUShares == 1 {
		at.Key("cpu_shares").bad("must be 2 or more")
	}
	if r.CPUPeriodMicros != 0 && (r.CPUPeriodMicros < 1000 || r.CPUPeriodMicros > 1000000) {
		at.Key("cpu_period").bad("must be between 1000 and 1000000 microseconds")
	}
	if r.CPUQuotaMicros != 0 && r.CPUQuotaMicros < 1000 && r.CPUQuotaMicros != -1 {
		at.Key("cpu_quota").bad("must be at least 1000 microseconds, or -1 for none")
	}
	if r.CPUs > 0 && (r.CPUPeriodMicros != 0 || r.CPUQuotaMicros != 0) {
		at.Key("cpus").bad("cannot be used together with cpu_period and cpu_quota: use only one")
	}
	if r.MemorySwapBytes > 0 && r.MemoryBytes == 0 {
		at.Key("memswap_limit").bad("needs mem_limit as well: it is the sum of memory and swap")
	} else if r.MemorySwapBytes > 0 && r.MemorySwapBytes < r.MemoryBytes {
		at.Key("memswap_limit").bad("is below mem_limit: it is the sum of memory and swap")
	} else if r.MemorySwapBytes < -1 {
		at.Key("memswap_limit").bad("must be a size, or -1 for no limit")
	}
	if r.BlkioWeight != 0 && (r.BlkioWeight < 10 || r.BlkioWeight > 1000) {
		at.Key("blkio_config", "weight").bad("must be between 10 and 1000")
	}
	for _, b := range r.BlkioRates {
		in := at.Key("blkio_config")
		in.oneOf("limit", b.What, "weight", "read-bps", "write-bps", "read-iops", "write-iops")
		if !strings.HasPrefix(b.Path, "/dev/") {
			in.bad("%q is not a device under /dev", b.Path)
		}
		if b.What != "weight" && int64(b.Rate) <= 0 {
			in.bad("the rate of %s must be above 0", b.Path)
		}
	}
}
