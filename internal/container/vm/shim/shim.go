//go:build linux

// Package shim has the programs that run beside QEMU in a virtual machine's outer container. Each stands in for one process in the guest:
// it has that process's streams, receives its signals and exits with its code. The shim stands in for the main process, and also runs QEMU
// and virtiofsd. A relay stands in for a process started by Exec.
//
// May import only package holdfast, sys/pause, container/vm/protocol and libraries.
package shim

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The first arguments that select Run and Relay.
const (
	Command      = "vm-shim"
	RelayCommand = "vm-relay"
)

// Paths in the outer container.
const (
	KernelPath    = "/vm/kernel"
	InitramfsPath = "/vm/initramfs"
	ImagePath     = "/vm/image"
	OOMPath       = "/vm/oom" // the shim writes to it if the guest reports an OOM kill
	RootPath      = "/share"  // the guest's root file system
	ProgramPath   = RootPath + "/bin/holdfast"
	scratchPath   = "/vm/scratch"
)

// Run is the shim's main function. config is a Machine as JSON. It returns the exit code of the guest's main process. The shim is PID 1, so
// its exit kills QEMU.
func Run(config string) (int, error) {
	var m Machine
	if err := json.Unmarshal([]byte(config), &m); err != nil || os.Getpid() != 1 {
		return 0, fmt.Errorf("%s must be started by the supervisor", Command)
	}
	signals := catchSignals()
	calls, err := net.Listen("unix", protocol.Socket)
	if err != nil {
		return 0, err
	}
	console := new(console)
	session, err := m.boot(console)
	if err != nil {
		return 0, refuse(calls, holdfast.Errorf(holdfast.ErrUnsupported, "boot virtual machine: %w", console.explain(err)))
	}
	guest := dialer(session.Open)
	guest.syncClock()
	go func() {
		for range time.Tick(time.Minute) {
			guest.syncClock()
		}
	}()
	go accept(calls, func(conn net.Conn) { forward(conn, session) })
	exit, err := guest.relay(protocol.MainProcess, signals)
	if err != nil {
		return 0, console.explain(fmt.Errorf("the virtual machine stopped unexpectedly: %w", err))
	}
	awaitIdle(session)
	if exit.OOM {
		err = os.WriteFile(OOMPath, []byte{1}, 0)
	}
	return int(exit.ExitCode), err
}

func accept(l net.Listener, serve func(net.Conn)) {
	for {
		conn, err := pause.Accept(context.Background(), l.Accept)
		if err != nil {
			return
		}
		go serve(conn)
	}
}

// refuse answers calls with err for a while, and returns it. The supervisor kills the shim as soon as its Start call fails.
func refuse(calls net.Listener, err error) error {
	go accept(calls, func(conn net.Conn) {
		protocol.Serve(conn, func(context.Context, protocol.Request, protocol.Streams) (protocol.Response, error) {
			return protocol.Response{}, err
		})
	})
	time.Sleep(5 * time.Second)
	return err
}

// forward connects a caller to a new stream to the guest.
func forward(caller net.Conn, session *yamux.Session) {
	defer caller.Close()
	stream, err := session.Open()
	if err != nil {
		return
	}
	go func() {
		defer stream.Close()
		_, _ = io.Copy(stream, caller) // both ends detect a truncated call
	}()
	_, _ = io.Copy(caller, stream)
	_, _ = io.Copy(io.Discard, stream) // if the caller is gone, the guest must not block
}

// awaitIdle lets calls in progress finish. A program may exit before the response to Start has been delivered.
func awaitIdle(session *yamux.Session) {
	for end := time.Now().Add(2 * time.Second); session.NumStreams() > 0 && time.Now().Before(end); {
		time.Sleep(5 * time.Millisecond)
	}
}

// syncClock steps the guest's wall clock if it certainly differs from the node's. It boots with a resolution of one second, and then drifts.
func (d dialer) syncClock() {
	const tolerance = 20 * time.Millisecond
	before := time.Now()
	resp, err := d.call(protocol.Request{Op: protocol.Clock})
	halfTrip := time.Since(before) / 2
	if behind := before.Add(halfTrip).Sub(resp.Time); err == nil && behind.Abs() > halfTrip+tolerance {
		_, _ = d.call(protocol.Request{Op: protocol.Clock, Duration: behind}) // the next round tries again
	}
}
