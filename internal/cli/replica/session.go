package replica

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"

	"golang.org/x/term"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/linuxsig"
	"github.com/holdfast/holdfast/pkg/api"
)

// Session connects the CLI's streams to a remote process.
type Session struct {
	stdin       bool // send standard input
	tty         bool // the process has a TTY, so use the local terminal as one
	closeStdin  bool // forward EOF on standard input
	detachable  bool // ctrl-p ctrl-q or context cancellation detaches
	passSignals bool
}

// errDetached says that the user left the process running.
var errDetached = errors.New("detached")

// Run relays the streams until p exits. It returns a *command.ExitError if p's exit code is not 0, and errDetached if the user left.
func (s Session) Run(ctx context.Context, cli *command.CLI, p api.Exec) error {
	defer p.Close()
	if s.tty {
		restore, err := rawTerminal(cli.Stdin)
		if err != nil {
			return err
		}
		defer restore()
		defer followSize(cli.Stdout, p)()
	}
	if s.passSignals {
		defer forwardSignals(p)()
	}
	var left atomic.Bool
	leave := func() { left.Store(true); _ = p.Close() }
	if s.stdin {
		go s.send(cli.Stdin, p, leave)
	}
	if s.detachable {
		defer context.AfterFunc(ctx, leave)()
	}
	receive(cli, p)
	code, err := p.Wait()
	if left.Load() {
		return errDetached
	}
	if err != nil {
		return err
	}
	if code != 0 {
		return &command.ExitError{Code: code}
	}
	return nil
}

// receive copies the process's output until it ends.
func receive(cli *command.CLI, p api.Exec) {
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = io.Copy(cli.Stdout, p.Stdout()) })
	if e := p.Stderr(); e != nil {
		wg.Go(func() { _, _ = io.Copy(cli.Stderr, e) })
	}
	wg.Wait()
}

// send copies our input to the process.
func (s Session) send(r io.Reader, p api.Exec, detach func()) {
	var w io.Writer = p.Stdin()
	if s.detachable && s.tty {
		w = &detachWriter{w: w, detach: detach}
	}
	_, err := io.Copy(w, r)
	if err == nil && s.closeStdin {
		_ = p.Stdin().Close()
	}
}

// detachWriter forwards writes, and calls detach on ctrl-p ctrl-q. It buffers a ctrl-p until the
// next byte arrives.
type detachWriter struct {
	w      io.Writer
	held   bool
	detach func()
}

const ctrlP, ctrlQ = 0x10, 0x11

func (d *detachWriter) Write(p []byte) (int, error) {
	out := make([]byte, 0, len(p)+1)
	for _, c := range p {
		if d.held && c == ctrlQ {
			d.detach()
			return 0, errDetached
		}
		if d.held {
			out = append(out, ctrlP)
		}
		if d.held = c == ctrlP; !d.held {
			out = append(out, c)
		}
	}
	if len(out) > 0 {
		if _, err := d.w.Write(out); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// rawTerminal puts the terminal in raw mode until restore is called.
func rawTerminal(stdin io.Reader) (restore func(), err error) {
	f, ok := stdin.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return func() {}, nil
	}
	old, err := term.MakeRaw(int(f.Fd()))
	if err != nil {
		return nil, err
	}
	return func() { _ = term.Restore(int(f.Fd()), old) }, nil
}

// forwardSignals forwards signals to the process until stop is called.
func forwardSignals(p api.Exec) (stop func()) {
	sent := make(chan os.Signal, 8)
	for sig := range forwardedSignals {
		signal.Notify(sent, sig)
	}
	go func() {
		for sig := range sent {
			_ = p.Signal(linuxsig.Number(forwardedSignals[sig]))
		}
	}()
	return func() { signal.Stop(sent); close(sent) }
}
