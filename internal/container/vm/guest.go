//go:build linux

package vm

import (
	"context"
	"io"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/inspect"
	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/internal/sys/nsenter"
	"github.com/holdfast/holdfast/internal/sys/sockdiag"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Guest is a client of a running VM, for any of the node's root processes. Its results are untrusted.
type Guest struct{ NetNS string }

var _ inspect.Container = Guest{}

// GuestOf returns the client of the VM in s.
func GuestOf(s container.Sandbox) Guest { return Guest{s.NetNS} }

func (g Guest) call(ctx context.Context, req protocol.Request, s protocol.Streams) (protocol.Response, error) {
	conn, err := nsenter.Dial(ctx, g.NetNS, "unix", protocol.Socket)
	if err != nil {
		return protocol.Response{}, holdfast.Errorf(holdfast.ErrUnavailable, "connect to the virtual machine: %w", err)
	}
	return protocol.Call(ctx, conn, req, s)
}

// ask performs a call that a working guest answers at once.
func (g Guest) ask(ctx context.Context, req protocol.Request) (protocol.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return g.call(ctx, req, protocol.Streams{})
}

// Pending implements inspect.Container.
func (g Guest) Pending(ctx context.Context, within time.Duration) int {
	resp, _ := g.ask(ctx, protocol.Request{Op: protocol.Pending, Duration: within})
	return resp.Count
}

// Initializing implements inspect.Container. A guest that is too busy to respond may well be initializing.
func (g Guest) Initializing(ctx context.Context) bool {
	resp, err := g.ask(ctx, protocol.Request{Op: protocol.Initializing})
	return resp.Initializing || err != nil
}

// UDPPorts implements inspect.Container.
func (g Guest) UDPPorts(ctx context.Context) []uint16 {
	resp, _ := g.ask(ctx, protocol.Request{Op: protocol.UDPPorts})
	return resp.Ports
}

// Pack implements inspect.Container.
func (g Guest) Pack(ctx context.Context, path string, w io.Writer) error {
	_, err := g.call(ctx, protocol.Request{Op: protocol.Pack, Path: path}, protocol.Streams{Stdout: w})
	return err
}

// Unpack implements inspect.Container.
func (g Guest) Unpack(ctx context.Context, dir string, r io.Reader) error {
	_, err := g.call(ctx, protocol.Request{Op: protocol.Unpack, Path: dir}, protocol.Streams{Stdin: r})
	return err
}

// Abort is sockdiag.Abort for the VM in the network namespace at path, if there is one. It does not wait for the guest.
func Abort(path string, conns []sockdiag.Conn) {
	if hasTap(path) {
		go func() {
			_, _ = Guest{path}.ask(context.Background(), protocol.Request{Op: protocol.Abort, Connections: conns})
		}()
	}
}
