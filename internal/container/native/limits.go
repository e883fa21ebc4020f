//go:build linux

package native

import (
	"reflect"
	"strconv"

	"github.com/opencontainers/cgroups"
	_ "github.com/opencontainers/cgroups/devices" // lets package cgroups set device rules
	devices "github.com/opencontainers/cgroups/devices/config"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// limits are a container's cgroup settings. The default device rules are applied earlier, when the
// sandbox is created.
type limits struct {
	resources *cgroups.Resources
	oomScore  *int
}

// parseLimits converts OCI resources.
func parseLimits(oci *specs.Spec) (*limits, error) {
	l := &limits{resources: &cgroups.Resources{SkipDevices: true}, oomScore: oci.Process.OOMScoreAdj}
	in := valueOf(oci.Linux.Resources)
	if err := l.takeDevices(in.Devices); err != nil {
		return nil, err
	}
	if in.Network != nil || len(in.Rdma) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "limits: network classes and RDMA are not supported")
	}
	out := l.resources
	out.PidsLimit = valueOf(in.Pids).Limit
	takeMemory(out, valueOf(in.Memory))
	takeCPU(out, valueOf(in.CPU))
	takeBlockIO(out, valueOf(in.BlockIO))
	for _, h := range in.HugepageLimits {
		out.HugetlbLimit = append(out.HugetlbLimit, &cgroups.HugepageLimit{Pagesize: h.Pagesize, Limit: h.Limit})
	}
	if len(in.Unified) > 0 {
		if !cgroups.IsCgroup2UnifiedMode() {
			return nil, holdfast.Errorf(holdfast.ErrUnsupported, "limits: unified requires cgroup v2, but this node uses cgroup v1")
		}
		out.Unified = in.Unified
	}
	return l, nil
}

// valueOf returns *p, or the zero value if p is nil. Package cgroups leaves a zero setting unchanged.
func valueOf[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

func takeMemory(out *cgroups.Resources, in specs.LinuxMemory) {
	out.Memory = valueOf(in.Limit)
	out.MemoryReservation = valueOf(in.Reservation)
	out.MemorySwap = valueOf(in.Swap)
	out.MemorySwappiness = in.Swappiness
	out.OomKillDisable = valueOf(in.DisableOOMKiller)
}

func takeCPU(out *cgroups.Resources, in specs.LinuxCPU) {
	out.CpuShares = valueOf(in.Shares)
	out.CpuWeight = cgroups.ConvertCPUSharesToCgroupV2Value(out.CpuShares)
	out.CpuQuota, out.CpuPeriod = valueOf(in.Quota), valueOf(in.Period)
	out.CpuRtRuntime, out.CpuRtPeriod = valueOf(in.RealtimeRuntime), valueOf(in.RealtimePeriod)
	out.CpuBurst, out.CPUIdle = in.Burst, in.Idle
	out.CpusetCpus, out.CpusetMems = in.Cpus, in.Mems
}

func takeBlockIO(out *cgroups.Resources, in specs.LinuxBlockIO) {
	out.BlkioWeight, out.BlkioLeafWeight = valueOf(in.Weight), valueOf(in.LeafWeight)
	for _, d := range in.WeightDevice {
		out.BlkioWeightDevice = append(out.BlkioWeightDevice, cgroups.NewWeightDevice(d.Major, d.Minor, valueOf(d.Weight), valueOf(d.LeafWeight)))
	}
	for _, t := range []struct {
		from []specs.LinuxThrottleDevice
		to   *[]*cgroups.ThrottleDevice
	}{
		{in.ThrottleReadBpsDevice, &out.BlkioThrottleReadBpsDevice},
		{in.ThrottleWriteBpsDevice, &out.BlkioThrottleWriteBpsDevice},
		{in.ThrottleReadIOPSDevice, &out.BlkioThrottleReadIOPSDevice},
		{in.ThrottleWriteIOPSDevice, &out.BlkioThrottleWriteIOPSDevice},
	} {
		for _, d := range t.from {
			*t.to = append(*t.to, cgroups.NewThrottleDevice(d.Major, d.Minor, d.Rate))
		}
	}
}

// takeDevices builds the device rules: deny all, then rules in order, then the default devices.
// Listing a device node in the spec does not grant access to it.
func (l *limits) takeDevices(rules []specs.LinuxDeviceCgroup) error {
	list := denyAll()
	for _, r := range rules {
		kind := devices.WildcardDevice
		if r.Type != "" && r.Type != "a" {
			kind = devices.Type(r.Type[0])
		}
		rule := &devices.Rule{Type: kind, Major: devices.Wildcard, Minor: devices.Wildcard, Permissions: devices.Permissions(r.Access), Allow: r.Allow}
		if r.Major != nil {
			rule.Major = *r.Major
		}
		if r.Minor != nil {
			rule.Minor = *r.Minor
		}
		if rule.Permissions == "" {
			rule.Permissions = "rwm"
		}
		if !kind.CanCgroup() || !rule.Permissions.IsValid() {
			return holdfast.Errorf(holdfast.ErrInvalid, "device rule %s %s: no such type or access", r.Type, r.Access)
		}
		if r.Allow { // the spec allows additional devices
			l.resources.SkipDevices = false
		}
		list = append(list, rule)
	}
	l.resources.Devices = append(list, allowedDevices()...)
	return nil
}

func denyAll() []*devices.Rule {
	return []*devices.Rule{{Type: devices.WildcardDevice, Major: devices.Wildcard, Minor: devices.Wildcard, Permissions: "rwm"}}
}

// allowedDevices returns the rules that every container gets: it may mknod any device, but open
// only the default ones.
func allowedDevices() []*devices.Rule {
	list := []*devices.Rule{
		{Type: devices.CharDevice, Major: devices.Wildcard, Minor: devices.Wildcard, Permissions: "m", Allow: true},
		{Type: devices.BlockDevice, Major: devices.Wildcard, Minor: devices.Wildcard, Permissions: "m", Allow: true},
		{Type: devices.CharDevice, Major: 5, Minor: 2, Permissions: "rwm", Allow: true},                  // ptmx
		{Type: devices.CharDevice, Major: 136, Minor: devices.Wildcard, Permissions: "rwm", Allow: true}, // pts
	}
	for _, d := range defaultDevices {
		list = append(list, &devices.Rule{Type: devices.CharDevice, Major: int64(d.major), Minor: int64(d.minor), Permissions: "rwm", Allow: true})
	}
	return list
}

// defaultLimits returns the cgroup settings of a prewarmed sandbox.
func defaultLimits() *cgroups.Resources {
	return &cgroups.Resources{Devices: append(denyAll(), allowedDevices()...)}
}

// empty reports whether l adds nothing to defaultLimits.
func (l *limits) empty() bool {
	return reflect.DeepEqual(l.resources, &cgroups.Resources{SkipDevices: true, Devices: l.resources.Devices})
}

// apply configures the sandbox's cgroup and its process's OOM score adjustment.
func (l *limits) apply(b *box) error {
	if !l.empty() {
		if err := b.cgroup.Set(l.resources); err != nil {
			return err
		}
	}
	if l.oomScore == nil {
		return nil
	}
	score := strconv.Itoa(min(max(*l.oomScore, -1000), 1000))
	if err := writeFile("/proc/"+strconv.Itoa(b.child.pid)+"/oom_score_adj", score); err != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "set oomScoreAdj %s: %w", score, err)
	}
	return nil
}
