package protocol

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/iotest"
	"unicode"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func serving(handle Handler) net.Conn {
	caller, guest := net.Pipe()
	go Serve(guest, handle)
	return caller
}

func TestCallCarriesStreamsAndErrorKinds(t *testing.T) {
	conn := serving(func(_ context.Context, req Request, s Streams) (Response, error) {
		io.Copy(s.Stdout, s.Stdin)
		io.WriteString(s.Stderr, req.Path)
		return Response{}, holdfast.Errorf(holdfast.ErrNotFound, "gone")
	})
	text := strings.Repeat("0123456789", maxFrame)
	var out, errs strings.Builder
	_, err := Call(t.Context(), conn, Request{Path: "/x"}, Streams{strings.NewReader(text), &out, &errs})
	if !errors.Is(err, holdfast.ErrNotFound) || out.String() != text || errs.String() != "/x" {
		t.Errorf("%v, %d of %d bytes, stderr %q", err, out.Len(), len(text), errs.String())
	}
}

func TestTruncatedInputIsAnErrorAtBothEnds(t *testing.T) {
	read := make(chan error, 1)
	conn := serving(func(ctx context.Context, _ Request, s Streams) (Response, error) {
		_, err := io.ReadAll(s.Stdin)
		read <- err
		return Response{}, nil
	})
	input := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(iotest.ErrTimeout))
	if _, err := Call(t.Context(), conn, Request{}, Streams{Stdin: input}); !errors.Is(err, iotest.ErrTimeout) {
		t.Errorf("the caller got %v", err)
	}
	if err := <-read; err == nil {
		t.Error("the guest read a clean end")
	}
}

// scripted is a guest that sends fixed bytes.
type scripted struct {
	io.ReadCloser
	io.Writer
}

func frame(kind byte, payload string) []byte {
	var b bytes.Buffer
	(&framer{w: &b}).write(kind, []byte(payload))
	return b.Bytes()
}

func TestAnOversizedFrameIsRefused(t *testing.T) {
	guest := scripted{io.NopCloser(bytes.NewReader(frame(message, "{}"+strings.Repeat(" ", maxFrame)))), io.Discard}
	if _, err := Call(t.Context(), guest, Request{}, Streams{}); err == nil {
		t.Error("it was accepted")
	}
}

// Whatever a guest sends, Call returns, and its error is short and safe to print.
func FuzzCall(f *testing.F) {
	f.Add(append(frame(stdout, "text"), frame(message, `{"exitCode":3,"stats":{"memory":-1}}`)...))
	f.Add(frame(message, `{"err":{"kind":"invalid","text":"\u001b[2J\n`+strings.Repeat("x", 50_000)+`"}}`))
	f.Add(frame(message, `{"time":"`+strings.Repeat("9", 50_000)+`"}`))
	f.Add(frame(stderr, "not asked for"))
	f.Add([]byte{stdout, 0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, data []byte) {
		_, err := Call(t.Context(), scripted{io.NopCloser(bytes.NewReader(data)), io.Discard}, Request{}, Streams{Stdout: io.Discard})
		if err != nil && (len(err.Error()) > 2*maxError || strings.ContainsFunc(err.Error(), unicode.IsControl)) {
			t.Errorf("%q", err)
		}
	})
}
