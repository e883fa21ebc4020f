package api

import (
	"encoding/json"
	"io"
	"net"
	"sync"
	"syscall"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ServeExec is the server side of [Protocol]. It reads frames from r and writes frames to conn until p exits or the
// client disconnects. The caller must close conn afterwards, which also closes p.
func ServeExec(conn net.Conn, r io.Reader, p Exec) {
	out := &frameWriter{w: conn}
	in := newStdinQueue()
	go in.feed(p.Stdin(), func(n int) { _ = out.send(stdinAckFrame(n)) })
	defer in.disconnect()
	go func() {
		// The client disconnected or sent an invalid frame. Close kills an exec'd process and detaches from an attached
		// one.
		if err := receiveFrames(r, in, p); err != nil {
			_ = out.fail(err)
		}
		_ = p.Close()
	}()
	var wg sync.WaitGroup
	for t, stream := range map[frameType]io.Reader{frameStdout: p.Stdout(), frameStderr: p.Stderr()} {
		if stream != nil {
			wg.Go(func() { out.copy(t, stream) })
		}
	}
	wg.Wait()
	code, err := p.Wait()
	if err != nil {
		_ = out.fail(err)
		return
	}
	_ = out.send(exitFrame(code))
}

// receiveFrames applies the client's frames to the process. It returns nil when the connection closes.
func receiveFrames(r io.Reader, in *stdinQueue, p Exec) error {
	for {
		f, err := readFrame(r)
		if err == nil {
			err = applyFrame(f, in, p)
		}
		if err != nil {
			return invalidOnly(err)
		}
	}
}

// applyFrame applies one frame. It ignores a failed resize or signal, because the process has exited and the exit frame
// follows.
func applyFrame(f frame, in *stdinQueue, p Exec) error {
	switch f.Type {
	case frameStdin:
		return in.add(f.Payload)
	case frameCloseStdin:
		in.close()
	case frameResize:
		_ = p.Resize(f.resize())
	case frameSignal:
		_ = p.Signal(syscall.Signal(f.Payload[0]))
	default:
		return holdfast.Errorf(holdfast.ErrInvalid, "unexpected frame of type %d from the caller", f.Type)
	}
	return nil
}

// frameWriter serializes frames from several goroutines onto one connection.
type frameWriter struct {
	mu  sync.Mutex
	w   io.Writer
	buf []byte
}

func (fw *frameWriter) send(f frame) error {
	fw.mu.Lock()
	defer fw.mu.Unlock()
	fw.buf = appendFrame(fw.buf[:0], f)
	_, err := fw.w.Write(fw.buf)
	return err
}

func (fw *frameWriter) fail(err error) error {
	text, merr := json.Marshal(NewErrorResponse(err))
	if merr != nil || len(text) > maxPayload {
		text = []byte(`{"type":"` + ErrorTypePrefix + `internal","status":500,"detail":"error too long to send"}`)
	}
	return fw.send(frame{Type: frameError, Payload: text})
}

// copy sends r as frames of type t. If the connection fails, it drains r so that the process does not block.
func (fw *frameWriter) copy(t frameType, r io.Reader) {
	buf := make([]byte, 32<<10)
	for {
		n, err := r.Read(buf)
		if n > 0 && fw.send(frame{Type: t, Payload: buf[:n]}) != nil {
			_, _ = io.Copy(io.Discard, r)
			return
		}
		if err != nil {
			return
		}
	}
}
