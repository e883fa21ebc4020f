//go:build linux

package oci

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/fdpass"
)

// console is the socket on which the OCI runtime passes a terminal's master.
type console struct {
	path     string
	dir      *os.File
	name     string
	listener *net.UnixListener
}

// listenConsole creates the socket. Its path goes through a descriptor to stay within the
// sockaddr_un limit.
func (r *Runtime) listenConsole() (*console, error) {
	dir, err := os.MkdirTemp(r.path("run"), ".console-")
	if err != nil {
		return nil, fmt.Errorf("create console socket: %w", err)
	}
	c := &console{name: dir}
	if c.dir, err = os.Open(dir); err == nil {
		c.path = fmt.Sprintf("/proc/%d/fd/%d/s", os.Getpid(), c.dir.Fd())
		c.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: c.path, Net: "unix"})
	}
	if err != nil {
		c.close()
		return nil, fmt.Errorf("create console socket: %w", err)
	}
	return c, nil
}

// accept returns the terminal, which the OCI runtime sent before it exited.
func (c *console) accept() (*os.File, error) {
	if err := c.listener.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return nil, err
	}
	conn, err := c.listener.AcceptUnix()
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

func (c *console) close() {
	if c.listener != nil {
		c.listener.Close()
	}
	if c.dir != nil {
		c.dir.Close()
	}
	os.RemoveAll(filepath.Clean(c.name)) //nolint:errcheck // an empty directory may stay behind at worst
}
