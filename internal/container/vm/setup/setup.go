//go:build linux

// Package setup prepares a node to run virtual machines, from its distribution's packages.
//
// May import only package holdfast, sys, container and its sub-packages, and libraries.
package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/filelock"
	"github.com/holdfast/holdfast/internal/sys/nsenter"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures Run.
type Config struct {
	DataDir  string
	Emulate  bool     // accept emulation if KVM does not work
	Packages []string // .deb files with the guest's kernel, its modules and busybox-static; empty to download them
	Progress func(format string, args ...any)
}

// Run installs QEMU, builds the guest's boot files and boots a trial guest. Only then does it replace the node's vm.Dir, atomically. It may
// be repeated to get a newer kernel; running VMs keep theirs.
func Run(ctx context.Context, cfg Config) (holdfast.Accelerator, error) {
	if runtime.GOARCH != "amd64" {
		return "", holdfast.Errorf(holdfast.ErrUnsupported, "virtual machines need an amd64 node, and this one is %s", runtime.GOARCH)
	}
	if os.Geteuid() != 0 {
		return "", holdfast.Errorf(holdfast.ErrUnsupported, "this needs root: run it with sudo")
	}
	if err := hasKVM(); err != nil && !cfg.Emulate {
		return "", noKVM(err)
	}
	dir := string(vm.DirIn(cfg.DataDir))
	unlock, err := lock(dir + ".lock")
	if err != nil {
		return "", err
	}
	defer unlock()
	defer os.RemoveAll(dir + ".tmp")
	work := filepath.Join(dir+".tmp", "build")
	staged := vm.DirIn(work)
	rt, closeRuntime, err := openRuntime(ctx, dir+".tmp", staged)
	if err != nil {
		return "", err
	}
	defer closeRuntime()
	if err := os.RemoveAll(work); err != nil { // left by a run that was killed
		return "", err
	}
	if err := os.MkdirAll(staged.EmptyImage(), 0o700); err != nil {
		return "", err
	}
	if err := os.Chmod(staged.EmptyImage(), 0o755); err != nil {
		return "", err
	}
	if err := cfg.installQEMU(ctx); err != nil {
		return "", err
	}
	kernel, err := cfg.buildGuest(ctx, work, staged)
	if err != nil {
		return "", err
	}
	accelerator, err := cfg.choose(ctx, rt, staged, kernel)
	if err != nil {
		return "", err
	}
	return accelerator, replace(dir, string(staged))
}

// openRuntime opens a runtime for trial boots, and removes the guest of a run that was killed. A runtime kills what it does not know below
// its cgroup, so that must not be the supervisor's.
func openRuntime(ctx context.Context, state string, dir vm.Dir) (_ *vm.Runtime, close func(), _ error) {
	cgroup := fmt.Sprintf("/holdfast-vm-setup-%08x", crc32.ChecksumIEEE([]byte(state)))
	rt, err := vm.New(native.Config{Dir: filepath.Join(state, "containers"), RunDir: filepath.Join(state, "run"), CgroupParent: cgroup}, dir)
	if err != nil {
		return nil, nil, err
	}
	left, err := rt.List(ctx)
	for _, s := range left {
		err = errors.Join(err, rt.Remove(ctx, s.ID))
	}
	if err != nil {
		return nil, nil, errors.Join(err, rt.Close())
	}
	return rt, func() { _ = errors.Join(rt.Close(), native.RemoveCgroup(cgroup)) }, nil // an empty cgroup does no harm
}

func lock(path string) (unlock func(), _ error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o711); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if filelock.TryLock(f) != nil {
		f.Close()
		return nil, holdfast.Errorf(holdfast.ErrConflict, "another holdfast node vm setup is running")
	}
	return func() { f.Close() }, nil
}

func replace(dir, staged string) error {
	err := unix.Renameat2(unix.AT_FDCWD, staged, unix.AT_FDCWD, dir, unix.RENAME_EXCHANGE)
	if errors.Is(err, unix.ENOENT) {
		err = os.Rename(staged, dir)
	}
	if err != nil {
		return fmt.Errorf("replace %s: %w", dir, err)
	}
	return durable.SyncDir(filepath.Dir(dir))
}

// hasKVM checks what KVM needs. Only a boot shows that it works.
func hasKVM() error {
	if cpu, err := os.ReadFile("/proc/cpuinfo"); err == nil && !regexp.MustCompile(`\b(vmx|svm)\b`).Match(cpu) {
		return errors.New("the CPU offers neither VT-x nor AMD-V")
	}
	_, err := os.Stat("/dev/kvm")
	return err
}

func noKVM(why error) error {
	return holdfast.Errorf(holdfast.ErrUnsupported, "KVM does not work here: %v\n"+
		"Enable virtualization in the firmware, or nested virtualization at your cloud provider.\n"+
		"To try VMs without it, add --emulate. Emulation is slow, and it is not a security boundary.", why)
}

// choose returns the best accelerator with which a guest boots, and leaves it in dir's settings.
func (cfg Config) choose(ctx context.Context, rt *vm.Runtime, dir vm.Dir, kernel string) (holdfast.Accelerator, error) {
	err := hasKVM()
	if err == nil {
		err = cfg.trial(ctx, rt, dir, vm.Settings{Accelerator: holdfast.KVM, Kernel: kernel}, 30*time.Second)
	}
	switch {
	case err == nil || ctx.Err() != nil:
		return holdfast.KVM, ctx.Err()
	case !cfg.Emulate:
		return "", noKVM(err)
	}
	cfg.Progress("KVM does not work here: %v", err)
	return holdfast.Emulation, cfg.trial(ctx, rt, dir, vm.Settings{Accelerator: holdfast.Emulation, Kernel: kernel}, 5*time.Minute)
}

// trial writes dir's settings, and starts an empty container in a VM.
func (cfg Config) trial(ctx context.Context, rt *vm.Runtime, dir vm.Dir, settings vm.Settings, timeout time.Duration) error {
	cfg.Progress("Booting Linux %s with %s", settings.Kernel, settings.Accelerator)
	text, err := json.Marshal(settings)
	if err != nil {
		return err
	}
	if err := durable.Write(dir.Settings(), text); err != nil {
		return err
	}
	box, err := rt.Prewarm(ctx, container.SandboxOptions{Runtime: container.VM})
	if err != nil {
		return err
	}
	defer rt.Remove(context.WithoutCancel(ctx), box.ID) //nolint:errcheck // Start normally consumes it
	link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "peer"}
	if err := nsenter.NetAt(box.NetNS, func() error { return netlink.LinkAdd(link) }); err != nil {
		return fmt.Errorf("create the trial's network: %w", err)
	}
	spec := container.Spec{ID: "trial", Sandbox: box.ID, OCI: container.DefaultSpec(), Rootfs: container.Rootfs{Dirs: []string{dir.EmptyImage()}}, Hold: true}
	spec.OCI.Process.Args = []string{"/none"}
	spec.OCI.Process.ApparmorProfile = (&apparmor.Node{Log: slog.Default()}).Confine(ctx)
	booting, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the guest did not boot within %s", timeout))
	defer cancel()
	if _, err := rt.Start(booting, spec); err != nil {
		return err
	}
	return rt.Remove(context.WithoutCancel(ctx), spec.ID)
}
