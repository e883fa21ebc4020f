//go:build linux

// Package guest is the init process of a virtual machine. It runs one container with the native runtime, and serves package protocol on a
// virtio serial port. Its root file system is the node's virtiofs share.
//
// May import only package holdfast, sys, container and its sub-packages, and libraries.
package guest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/inspect"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/sys/sockdiag"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command is the argument with which the initramfs runs the binary.
const Command = "vm-guest"

// Run is the main function. It returns only on failure; the shim ends a VM by killing QEMU.
func Run() error {
	if os.Getpid() != 1 {
		return fmt.Errorf("%s must be the first process of a virtual machine", Command)
	}
	if err := mountAll(); err != nil {
		return err
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1 << 20, Max: 1 << 20}); err != nil { // the container inherits it
		return err
	}
	// Elasticsearch needs this, and a service cannot set it.
	if err := os.WriteFile("/proc/sys/vm/max_map_count", []byte("1048576"), 0); err != nil {
		return err
	}
	port, err := openPort()
	if err != nil {
		return fmt.Errorf("open serial port: %w", err)
	}
	session, err := yamux.Server(port, protocol.MuxConfig())
	if err != nil {
		return err
	}
	g := &guest{started: make(chan struct{}), processes: map[int]*process{}}
	for {
		stream, err := session.Accept()
		if err != nil {
			return fmt.Errorf("accept call: %w", err)
		}
		go protocol.Serve(stream, g.handle)
	}
}

const scratchDir = "/scratch"

func mountAll() error {
	for _, m := range []struct{ source, target, fs, options string }{
		{"proc", "/proc", "proc", ""},
		{"sysfs", "/sys", "sysfs", ""},
		{"cgroup2", "/sys/fs/cgroup", "cgroup2", ""},
		{"tmpfs", "/run", "tmpfs", ""},
		{protocol.MountsDir, protocol.MountsDir, "virtiofs", ""},
		{protocol.ScratchDisk, scratchDir, "ext4", "discard,noinit_itable,no_prefetch_block_bitmaps"},
	} {
		if err := os.MkdirAll(m.target, 0o755); err != nil {
			return err
		}
		if err := unix.Mount(m.source, m.target, m.fs, 0, m.options); err != nil {
			return fmt.Errorf("mount %s: %w", m.target, err)
		}
	}
	return nil
}

// openPort opens the serial port and tells the shim that the guest has booted. The write waits until the host's end is connected; an earlier
// read would return EOF.
func openPort() (*os.File, error) {
	for ; ; time.Sleep(5 * time.Millisecond) { // the driver adds the port asynchronously
		ports, _ := filepath.Glob("/dev/vport*") // the pattern is valid
		if len(ports) == 0 {
			continue
		}
		fd, err := unix.Open(ports[0], unix.O_RDWR|unix.O_CLOEXEC, 0) // blocking: polling an unconnected port reports a hangup
		if err != nil {
			return nil, err
		}
		if _, err := unix.Write(fd, []byte{0}); err != nil {
			return nil, err
		}
		if err := unix.SetNonblock(fd, true); err != nil { // a blocking write spins in the driver
			return nil, err
		}
		return os.NewFile(uintptr(fd), ports[0]), nil
	}
}

// guest is the state of the init process.
type guest struct {
	started chan struct{} // closed when runtime and main are set
	runtime *native.Runtime
	main    container.Status

	mu        sync.Mutex
	processes map[int]*process
	last      int // the highest process number so far
}

// How long the guest waits for a call that must follow. The caller may have crashed or given up.
const (
	startWithin = 3 * time.Minute  // Start, after the boot
	waitWithin  = 20 * time.Second // Wait, after Exec
)

func (g *guest) handle(ctx context.Context, req protocol.Request, s protocol.Streams) (resp protocol.Response, err error) {
	switch req.Op {
	case protocol.Start:
		return resp, g.start(context.WithoutCancel(ctx), *req.Spec, req.Network)
	case protocol.Clock:
		err = stepClock(req.Duration)
		return protocol.Response{Time: time.Now()}, err
	}
	select {
	case <-g.started:
	case <-time.After(startWithin):
		return resp, holdfast.Errorf(holdfast.ErrUnavailable, "the container was not started")
	}
	inside := inspect.Process{PID: g.main.PID}
	switch req.Op {
	case protocol.Wait, protocol.Input, protocol.Signal, protocol.Resize:
		return g.control(ctx, req, s)
	case protocol.Exec:
		resp.Process, err = g.exec(ctx, *req.Exec)
	case protocol.Stats:
		resp.Stats, err = g.runtime.Stats(ctx, g.main.ID)
	case protocol.Pending:
		resp.Count = inside.Pending(ctx, req.Duration)
	case protocol.Initializing:
		resp.Initializing = inside.Initializing(ctx)
	case protocol.UDPPorts:
		resp.Ports = inside.UDPPorts(ctx)
	case protocol.Abort:
		err = sockdiag.Abort(g.main.Sandbox.NetNS, req.Connections)
	case protocol.Pack:
		err = inside.Pack(ctx, req.Path, s.Stdout)
	case protocol.Unpack:
		err = inside.Unpack(ctx, req.Path, s.Stdin)
	default:
		err = holdfast.Errorf(holdfast.ErrUnsupported, "the virtual machine predates the call %q: restart the service", req.Op)
	}
	return resp, err
}

func stepClock(by time.Duration) error {
	if by == 0 {
		return nil
	}
	now := unix.NsecToTimeval(time.Now().Add(by).UnixNano())
	return unix.Settimeofday(&now)
}
