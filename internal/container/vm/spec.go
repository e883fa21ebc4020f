//go:build linux

package vm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/seccomp"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// prepare sets up the sandbox for a VM. It splits spec into the outer container, and the request that starts the service in the guest.
func (r *Runtime) prepare(spec container.Spec, box container.Sandbox) (outer container.Spec, start protocol.Request, _ error) {
	settings, err := r.dir.Check()
	if err != nil {
		return outer, start, holdfast.Errorf(holdfast.ErrUnsupported, "%w: run holdfast node vm setup on this node", err)
	}
	s, err := split(spec, settings.Accelerator)
	if err != nil {
		return outer, start, err
	}
	if err := r.mountNodeFiles(s, box); err != nil {
		return outer, start, err
	}
	network, err := connectTap(box)
	if err != nil {
		return outer, start, holdfast.Errorf(holdfast.ErrUnsupported, "%w", err)
	}
	if network != nil {
		s.machine.MAC = network.MAC.String()
	}
	machine, err := json.Marshal(s.machine)
	s.outer.OCI.Process.Args = []string{shim.ProgramPath, shim.Command, string(machine)}
	return s.outer, protocol.Request{Op: protocol.Start, Spec: &s.inner, Network: network}, err
}

// mountNodeFiles gives the outer container its root file system: the node's programs and the guest's boot files, all read-only.
func (r *Runtime) mountNodeFiles(s *specPair, box container.Sandbox) error {
	if err := r.program.Update(); err != nil {
		return err
	}
	oom := r.path(box, oomFile)
	if err := os.MkdirAll(r.path(box, ""), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(oom, nil, 0o600); err != nil {
		return err
	}
	if err := os.Chown(oom, int(box.UIDs), int(box.UIDs)); err != nil {
		return err
	}
	s.outer.Rootfs.Dirs = []string{r.dir.EmptyImage()}
	s.bind(oom, shim.OOMPath, container.NoIDMap)
	s.bind(r.program.Path, shim.ProgramPath, "ro") // ID-mapped: the guest opens it with O_NOATIME, which only its owner may
	for _, m := range [][2]string{
		{"/usr", "/usr"}, {"/lib", "/lib"}, {"/lib64", "/lib64"},
		{r.dir.Kernel(), shim.KernelPath}, {r.dir.Initramfs(), shim.InitramfsPath},
	} {
		s.bind(m[0], m[1], "ro", "nosuid", container.NoIDMap)
	}
	return nil
}

// specPair is a container's spec, divided between the node and the guest.
type specPair struct {
	outer, inner container.Spec
	machine      shim.Machine
}

func split(spec container.Spec, accelerator holdfast.Accelerator) (*specPair, error) {
	if spec.OCI == nil || spec.OCI.Process == nil || spec.OCI.Linux == nil || len(spec.OCI.Process.Args) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "OCI config has no command or no linux section")
	}
	s := &specPair{
		outer:   container.Spec{ID: spec.ID, Sandbox: spec.Sandbox, OCI: container.DefaultSpec(), Stdin: spec.Stdin, Log: spec.Log, Labels: spec.Labels},
		machine: shim.Machine{Accelerator: accelerator},
	}
	spec.Log, spec.Labels = container.Log{}, nil
	text, err := json.Marshal(spec)
	if err == nil {
		err = json.Unmarshal(text, &s.inner) // a deep copy
	}
	if err != nil {
		return nil, err
	}
	s.splitResources()
	if err := s.confine(); err != nil {
		return nil, err
	}
	return s, s.shareFiles()
}

var (
	tunDevice = specs.LinuxDevice{Path: "/dev/net/tun", Type: "c", Major: 10, Minor: 200}
	kvmDevice = specs.LinuxDevice{Path: "/dev/kvm", Type: "c", Major: 10, Minor: 232}
)

// confine sets the outer container's privileges. Its capabilities let virtiofsd act for the guest's users, and the shim kill QEMU.
func (s *specPair) confine() (err error) {
	outer, inner := s.outer.OCI, s.inner.OCI
	if len(inner.Linux.Devices) > 0 {
		return holdfast.Errorf(holdfast.ErrUnsupported, "a virtual machine cannot use the node's devices")
	}
	caps := []string{"CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID", "CAP_SYS_CHROOT"}
	p := outer.Process
	p.Capabilities, p.NoNewPrivileges = &specs.LinuxCapabilities{Bounding: caps, Effective: caps, Permitted: caps}, true
	p.Terminal, p.ConsoleSize, p.OOMScoreAdj = inner.Process.Terminal, inner.Process.ConsoleSize, inner.Process.OOMScoreAdj
	p.ApparmorProfile, inner.Process.ApparmorProfile = inner.Process.ApparmorProfile, ""
	p.Rlimits = []specs.POSIXRlimit{{Type: "RLIMIT_NOFILE", Soft: 1 << 20, Hard: 1 << 20}} // virtiofsd opens each file that the guest caches
	outer.Linux.Devices = []specs.LinuxDevice{tunDevice}
	if s.machine.Accelerator == holdfast.KVM {
		outer.Linux.Devices = append(outer.Linux.Devices, kvmDevice)
	}
	for _, d := range outer.Linux.Devices {
		rule := specs.LinuxDeviceCgroup{Allow: true, Type: d.Type, Major: &d.Major, Minor: &d.Minor, Access: "rw"}
		outer.Linux.Resources.Devices = append(outer.Linux.Resources.Devices, rule)
	}
	if outer.Linux.Seccomp, err = seccomp.Default(caps); err != nil {
		return err
	}
	outer.Linux.Seccomp.Syscalls = append(outer.Linux.Seccomp.Syscalls, specs.LinuxSyscall{ // each virtiofsd thread has its own working directory
		Names: []string{"unshare"}, Action: specs.ActAllow, Args: []specs.LinuxSeccompArg{{Value: unix.CLONE_FS, Op: specs.OpEqualTo}},
	})
	return nil
}

// splitResources sizes the machine. The guest enforces the exact memory, CPU and process limits, so that the boot and QEMU do not count
// against them. The node enforces the machine's size, and everything that refers to its hardware or to other containers.
func (s *specPair) splitResources() {
	const (
		guestMemory = holdfast.VMOverhead / 2 // for its kernel and init process
		defaultCPUs = 8
		outerPIDs   = 1024
		period      = 100_000 // microseconds
	)
	inner := cmp.Or(s.inner.OCI.Linux.Resources, new(specs.LinuxResources))
	s.inner.OCI.Linux.Resources = inner
	memory, cpu := cmp.Or(inner.Memory, new(specs.LinuxMemory)), cmp.Or(inner.CPU, new(specs.LinuxCPU))

	size := int64(holdfast.VMDefaultMemory)
	if memory.Limit != nil && *memory.Limit > 0 {
		size = *memory.Limit
	}
	size += guestMemory + size/32 // the kernel's page metadata grows with the memory
	s.machine.MemoryMiB = size >> 20

	s.machine.CPUs = defaultCPUs
	if cpu.Quota != nil && *cpu.Quota > 0 {
		s.machine.CPUs = int((*cpu.Quota-1)/int64(*cmp.Or(cpu.Period, new(uint64(period))))) + 1
	} else if s.machine.Accelerator == holdfast.Emulation {
		s.machine.CPUs = 1 // more make an emulated boot slower
	}
	s.machine.CPUs = min(s.machine.CPUs, runtime.NumCPU())

	s.outer.OCI.Linux.Resources = &specs.LinuxResources{
		// These limits only contain a runaway QEMU or virtiofsd. The latter pins an inode on the node for each that the guest caches.
		Memory:  &specs.LinuxMemory{Limit: new(2*size + holdfast.VMOverhead), Reservation: memory.Reservation},
		CPU:     &specs.LinuxCPU{Quota: new(int64(s.machine.CPUs+1) * period), Period: new(uint64(period)), Shares: cpu.Shares, Cpus: cpu.Cpus, Mems: cpu.Mems},
		Pids:    &specs.LinuxPids{Limit: new(int64(outerPIDs))},
		BlockIO: inner.BlockIO,
	}
	cpu.Shares, cpu.Cpus, cpu.Mems, inner.BlockIO = nil, "", "", nil
}

// shareFiles moves the image and the bind mounts to the outer container, and points the guest at them. The mounts keep their options there,
// so the node enforces read-only.
func (s *specPair) shareFiles() error {
	for _, dir := range []string{shim.RootPath, protocol.MountsDir} {
		s.outer.OCI.Mounts = append(s.outer.OCI.Mounts, specs.Mount{
			Destination: dir, Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "nodev", "mode=700", "size=64k", "nr_inodes=4096"},
		})
	}
	rootfs := &s.inner.Rootfs
	if rootfs.EROFS != "" {
		s.bind(rootfs.EROFS, shim.ImagePath, "ro")
		s.machine.Image, rootfs.EROFS = true, protocol.ImageDisk
	}
	for i, dir := range rootfs.Dirs {
		rootfs.Dirs[i] = fmt.Sprint("/layers/", i)
		s.bind(dir, shim.RootPath+rootfs.Dirs[i], "ro", "nodev")
	}
	for i := range s.inner.OCI.Mounts {
		m := &s.inner.OCI.Mounts[i]
		if m.Type != "bind" && !slices.Contains(m.Options, "bind") && !slices.Contains(m.Options, "rbind") {
			continue
		}
		if f, err := os.Stat(m.Source); err == nil && !f.IsDir() && !f.Mode().IsRegular() {
			return holdfast.Errorf(holdfast.ErrUnsupported, "mount %s: a virtual machine can mount only files and directories", m.Source)
		}
		shared := fmt.Sprint(protocol.MountsDir, "/", i)
		s.bind(m.Source, shared, append(slices.Clone(m.Options), "rnodev")...)
		m.Source = shared
		if slices.Contains(m.Options, "rbind") { // in the guest, "ro" would apply to the submounts too
			m.Options = slices.DeleteFunc(m.Options, func(o string) bool { return o == "ro" })
		}
	}
	return nil
}

func (s *specPair) bind(source, target string, options ...string) {
	s.outer.OCI.Mounts = append(s.outer.OCI.Mounts, specs.Mount{Type: "bind", Source: source, Destination: target, Options: options})
}
