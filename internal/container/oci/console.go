//go:build linux

package oci

import (
	"context"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/fdpass"
)

// callWithTerminal runs a command that creates a process with a terminal in container id, and returns the terminal's master.
func (r *Runtime) callWithTerminal(ctx context.Context, command []string, id string) (*os.File, error) {
	name, err := os.MkdirTemp(r.path("run"), ".console-")
	if err != nil {
		return nil, fmt.Errorf("create console socket: %w", err)
	}
	defer os.RemoveAll(name)
	dir, err := os.Open(name)
	if err != nil {
		return nil, fmt.Errorf("create console socket: %w", err)
	}
	defer dir.Close()
	socket := fmt.Sprintf("/proc/%d/fd/%d/s", os.Getpid(), dir.Fd()) // short enough for sockaddr_un
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("create console socket: %w", err)
	}
	defer listener.Close()
	if err := r.call(ctx, stdio.Files{}, append(command, "--console-socket", socket, id)...); err != nil {
		return nil, err
	}
	return receiveTerminal(listener)
}

// receiveTerminal returns the terminal, which the OCI runtime sent before it exited.
func receiveTerminal(listener *net.UnixListener) (*os.File, error) {
	if err := listener.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return nil, err
	}
	conn, err := listener.AcceptUnix()
	if err != nil {
		return nil, fmt.Errorf("receive terminal: %w", err)
	}
	defer conn.Close()
	_, fds, err := fdpass.Receive(conn, make([]byte, 4096), 1)
	if err != nil {
		return nil, fmt.Errorf("receive terminal: %w", err)
	}
	if len(fds) != 1 {
		for _, fd := range fds {
			unix.Close(fd)
		}
		return nil, fmt.Errorf("receive terminal: got %d descriptors", len(fds))
	}
	return os.NewFile(uintptr(fds[0]), "terminal"), nil
}
