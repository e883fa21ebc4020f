package api

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// remoteExec is the client side of an exec or attach. It implements Exec over the framed connection.
type remoteExec struct {
	conn           net.Conn
	out            *frameWriter
	stdin          *stdinWriter
	stdout, stderr *io.PipeReader
	done           chan struct{}
	code           int
	err            error
}

var _ Exec = (*remoteExec)(nil)

// newRemoteExec starts reading frames from r. With tty there is no separate stderr.
func newRemoteExec(conn net.Conn, r *bufio.Reader, tty bool) *remoteExec {
	e := &remoteExec{conn: conn, out: &frameWriter{w: conn}, done: make(chan struct{})}
	e.stdin = newStdinWriter(e.out)
	var stdout, stderr *io.PipeWriter
	e.stdout, stdout = io.Pipe()
	if !tty {
		e.stderr, stderr = io.Pipe()
	}
	go func() {
		defer close(e.done)
		e.code, e.err = receiveOutput(r, stdout, stderr, e.stdin.ack)
		e.stdin.end()
		_ = stdout.Close()
		if stderr != nil {
			_ = stderr.Close()
		}
	}()
	return e
}

// receiveOutput copies output frames to the pipes, and returns the exit code or error from the last frame.
func receiveOutput(r io.Reader, stdout, stderr *io.PipeWriter, taken func(int)) (int, error) {
	for {
		f, err := readFrame(r)
		if err != nil {
			return 0, lostConnection(err)
		}
		switch f.Type {
		case frameStdout:
			_, _ = stdout.Write(f.Payload) // fails only if the caller closed the reader
		case frameStderr:
			if stderr != nil {
				_, _ = stderr.Write(f.Payload)
			}
		case frameStdinAck:
			taken(f.acked())
		case frameExit:
			return f.exit(), nil
		case frameError:
			return 0, frameProblem(f)
		}
	}
}

func frameProblem(f frame) error {
	var m ErrorResponse
	if err := json.Unmarshal(f.Payload, &m); err != nil {
		return fmt.Errorf("decode the agent's error: %w", err)
	}
	return m.Err()
}

func lostConnection(err error) error {
	if errors.Is(err, holdfast.ErrInvalid) {
		return err
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "the connection to the agent closed before the process exited: %w", err)
}

// invalidOnly returns err if it is a protocol violation, and nil if the connection merely closed.
func invalidOnly(err error) error {
	if errors.Is(err, holdfast.ErrInvalid) {
		return err
	}
	return nil
}

func (e *remoteExec) Stdin() io.WriteCloser { return e.stdin }
func (e *remoteExec) Stdout() io.Reader     { return e.stdout }

func (e *remoteExec) Stderr() io.Reader {
	if e.stderr == nil {
		return nil
	}
	return e.stderr
}

func (e *remoteExec) Resize(rows, cols uint16) error  { return e.out.send(resizeFrame(rows, cols)) }
func (e *remoteExec) Signal(sig syscall.Signal) error { return e.out.send(signalFrame(sig)) }
func (e *remoteExec) Wait() (int, error)              { <-e.done; return e.code, e.err }

func (e *remoteExec) Close() error {
	err := e.conn.Close()
	_ = e.stdout.Close()
	if e.stderr != nil {
		_ = e.stderr.Close()
	}
	return err
}
