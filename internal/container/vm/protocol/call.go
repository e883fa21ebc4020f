package protocol

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Kinds of frame.
const (
	message byte = iota // a Request or Response as JSON
	stdin
	stdout
	stderr
)

// Size limits, in bytes.
const (
	maxRequest = 16 << 20
	maxFrame   = 64 << 10 // of all other frames
	maxError   = 2 << 10
)

// Streams are the input and outputs of a call. For Call, a nil Stdin is empty, and output to a nil writer is an error.
type Streams struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
}

// Call performs one call on conn and closes it. An error from the guest keeps its kind, and its text is made safe to print. Call may return
// while a read of s.Stdin is still in progress.
func Call(ctx context.Context, conn io.ReadWriteCloser, req Request, s Streams) (Response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { conn.Close() })
	go func() {
		if err := (&framer{w: conn}).request(req, s.Stdin); err != nil {
			cancel(err)
		}
	}()
	resp, err := readResponse(conn, s)
	if err != nil {
		cancel(err) // unless there is an earlier cause
		return Response{}, holdfast.Errorf(holdfast.ErrUnavailable, "call the virtual machine (%s): %w", req.Op, context.Cause(ctx))
	}
	if resp.Err != nil {
		resp.Err.Text = Printable(resp.Err.Text[:min(len(resp.Err.Text), maxError)])
	}
	return resp, resp.Err.Err()
}

// Printable replaces the characters of text that could control a terminal, including newlines, with spaces.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
}

func readResponse(r io.Reader, s Streams) (resp Response, _ error) {
	for {
		kind, payload, err := readFrame(r, maxFrame)
		switch {
		case err != nil:
		case kind == message:
			err = json.Unmarshal(payload, &resp)
			if err == nil {
				return resp, nil
			}
			err = fmt.Errorf("invalid response: %.100q", err.Error())
		case kind == stdout && s.Stdout != nil:
			_, err = s.Stdout.Write(payload)
		case kind == stderr && s.Stderr != nil:
			_, err = s.Stderr.Write(payload)
		default:
			err = fmt.Errorf("unexpected frame of kind %d", kind)
		}
		if err != nil {
			return Response{}, err
		}
	}
}

// Handler performs a call. ctx is canceled when the caller disconnects. Reading s.Stdin then fails, so truncated input never ends in io.EOF.
type Handler func(ctx context.Context, req Request, s Streams) (Response, error)

// Serve answers the call on conn. It closes conn once the caller has done so.
func Serve(conn io.ReadWriteCloser, handle Handler) {
	defer conn.Close()
	var req Request
	if _, payload, err := readFrame(conn, maxRequest); err != nil || json.Unmarshal(payload, &req) != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	input, feed := io.Pipe()
	defer feed.CloseWithError(io.ErrUnexpectedEOF)
	go func() {
		defer input.Close()
		f := &framer{w: conn}
		resp, err := handle(ctx, req, Streams{input, frameWriter{f, stdout}, frameWriter{f, stderr}})
		resp.Err = holdfast.NewWireError(err)
		_ = f.message(resp) // the caller may be gone
	}()
	for {
		switch _, payload, err := readFrame(conn, maxFrame); {
		case err != nil:
			return
		case len(payload) == 0:
			feed.Close()
		default:
			_, _ = feed.Write(payload) // input that arrives after the response is dropped
		}
	}
}

func readFrame(r io.Reader, limit uint32) (kind byte, payload []byte, err error) {
	var header [5]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(header[1:])
	if size > limit {
		return 0, nil, fmt.Errorf("frame of %d bytes is too long", size)
	}
	payload = make([]byte, size)
	_, err = io.ReadFull(r, payload)
	return header[0], payload, err
}

// framer writes frames. It is safe for concurrent use.
type framer struct {
	mu sync.Mutex
	w  io.Writer
}

func (f *framer) write(kind byte, payload []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, err := f.w.Write(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(payload))), payload...))
	return err
}

func (f *framer) message(v any) error {
	payload, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return f.write(message, payload)
}

func (f *framer) request(req Request, input io.Reader) error {
	if err := f.message(req); err != nil {
		return err
	}
	if input != nil {
		if _, err := io.Copy(frameWriter{f, stdin}, input); err != nil {
			return err
		}
	}
	_ = f.write(stdin, nil) // the response may have arrived already; if not, reading it fails too
	return nil
}

// frameWriter writes data as frames of one kind.
type frameWriter struct {
	*framer
	kind byte
}

func (w frameWriter) Write(p []byte) (n int, _ error) {
	for chunk := range slices.Chunk(p, maxFrame) {
		if err := w.write(w.kind, chunk); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}
