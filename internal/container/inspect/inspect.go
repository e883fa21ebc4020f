// Package inspect reads the sockets and copies the files of a running container.
//
// May import only container/archive and libraries.
package inspect

import (
	"context"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/container/archive"
)

// Container is a running container, on this kernel or in a virtual machine. One that has exited has no sockets.
type Container interface {
	// Pending counts the inbound TCP connections that have not been accepted, or are newer than within and have had no response.
	Pending(ctx context.Context, within time.Duration) int
	// Initializing reports whether the entrypoint script is running a temporary server that only the container can reach.
	Initializing(ctx context.Context) bool
	// UDPPorts returns the bound UDP ports.
	UDPPorts(ctx context.Context) []uint16
	// Pack writes the file or directory tree at path to w as a tar archive.
	Pack(ctx context.Context, path string, w io.Writer) error
	// Unpack unpacks the tar archive r into the directory dir.
	Unpack(ctx context.Context, dir string, r io.Reader) error
}

// Process is a Container on this kernel.
type Process struct {
	PID  int    // of its main process
	UIDs uint32 // as in container.Sandbox
}

// Pending implements Container.
func (p Process) Pending(_ context.Context, within time.Duration) int {
	return backlog(p.PID) + unanswered(p.PID, within)
}

// Initializing implements Container.
func (p Process) Initializing(context.Context) bool { return isInitializing(p.PID) }

// UDPPorts implements Container.
func (p Process) UDPPorts(context.Context) (ports []uint16) {
	for _, family := range []string{"udp", "udp6"} {
		for fields := range socketTable(p.PID, family) {
			if len(fields) < 2 {
				continue
			}
			_, hex, _ := strings.Cut(fields[1], ":")
			if port, err := strconv.ParseUint(hex, 16, 16); err == nil {
				ports = append(ports, uint16(port))
			}
		}
	}
	return ports
}

// Pack implements Container.
func (p Process) Pack(_ context.Context, path string, w io.Writer) error {
	root, err := archive.Open(p.PID, p.UIDs)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Pack(path, w)
}

// Unpack implements Container.
func (p Process) Unpack(_ context.Context, dir string, r io.Reader) error {
	root, err := archive.Open(p.PID, p.UIDs)
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Unpack(dir, r)
}
