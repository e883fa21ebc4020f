//go:build linux

package shim

import (
	"context"
	"net"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/holdfast/holdfast/internal/container/vm/protocol"
)

// Relay is a relay's main function. process is the number of a process in the guest, whose exit code it returns.
func Relay(process string) (int, error) {
	number, err := strconv.Atoi(process)
	if err != nil {
		return 0, err
	}
	shim := dialer(func() (net.Conn, error) { return net.Dial("unix", protocol.Socket) })
	exit, err := shim.relay(number, catchSignals())
	return int(exit.ExitCode), err
}

var forwarded = []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGALRM, unix.SIGTERM, unix.SIGWINCH, unix.SIGPWR}

// Forwards reports whether the shim and the relays pass sig on to the guest.
func Forwards(sig syscall.Signal) bool { return slices.Contains(forwarded, os.Signal(sig)) }

func catchSignals() <-chan os.Signal {
	signals := make(chan os.Signal, 64)
	signal.Notify(signals, forwarded...)
	return signals
}

// dialer opens a stream to the guest.
type dialer func() (net.Conn, error)

func (d dialer) call(req protocol.Request) (protocol.Response, error) {
	return d.stream(context.Background(), req, protocol.Streams{})
}

func (d dialer) stream(ctx context.Context, req protocol.Request, s protocol.Streams) (protocol.Response, error) {
	conn, err := d()
	if err != nil {
		return protocol.Response{}, err
	}
	return protocol.Call(ctx, conn, req, s)
}

// relay connects this process's streams and signals to a process in the guest, until that exits. Input and signals fail only when the
// process or the guest is gone, which Wait reports.
func (d dialer) relay(process int, signals <-chan os.Signal) (protocol.Response, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if term.IsTerminal(0) { // the guest's terminal does the echoing and line editing
		if _, err := term.MakeRaw(0); err != nil {
			return protocol.Response{}, err
		}
	}
	go func() {
		_, _ = d.stream(ctx, protocol.Request{Op: protocol.Input, Process: process}, protocol.Streams{Stdin: os.Stdin})
	}()
	go d.forwardSignals(process, signals)
	return d.stream(ctx, protocol.Request{Op: protocol.Wait, Process: process}, protocol.Streams{Stdout: os.Stdout, Stderr: os.Stderr})
}

// forwardSignals passes on signals and changes of the terminal's size. SIGWINCH may be either: it is also Apache's stop signal.
func (d dialer) forwardSignals(process int, signals <-chan os.Signal) {
	var last unix.Winsize
	resize := func() (changed bool) {
		size, err := unix.IoctlGetWinsize(0, unix.TIOCGWINSZ)
		if err != nil || *size == last {
			return false
		}
		last = *size
		_, _ = d.call(protocol.Request{Op: protocol.Resize, Process: process, Rows: size.Row, Cols: size.Col})
		return true
	}
	resize()
	for sig := range signals {
		if sig != unix.SIGWINCH || !resize() {
			_, _ = d.call(protocol.Request{Op: protocol.Signal, Process: process, Signal: sig.(syscall.Signal)})
		}
	}
}
