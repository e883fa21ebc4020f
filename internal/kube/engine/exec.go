package engine

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"slices"
	"strconv"
	"sync"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// trailerScript takes a random text, "true" for a terminal, and a command. It ends each output stream with a marker and the command's
// exit code, and then keeps the connection open. The marker is that text after a control character, so it is not in /proc.
const trailerScript = `_marker=$1 _terminal=$2 _code=0
shift 2
trap : INT QUIT
exec 3>&2 2>/dev/null
("$@" 2>&3 3>&-) || _code=$?
printf '\036%s%03d' "$_marker" $_code
$_terminal || printf '\036%s%03d' "$_marker" $_code >&3
exec $0 sleep 2`

const codeDigits = 3

// exec runs a command in a container and returns its exit code, once all its output has been written.
//
// The code travels in the output. If input arrives while a command exits, Kubernetes can lose the exit code and the end of the
// output, and then reports success.
func (e *Engine) exec(ctx context.Context, in client.Container, command []string, streams client.Streams) (int, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	random := rand.Text()
	t := &trailers{marker: []byte("\036" + random), complete: cancel}
	if streams.Stdout = t.filter(streams.Stdout); !streams.Tty {
		streams.Stderr = t.filter(streams.Stderr)
	}
	code, err := e.Client.Exec(ctx, in, render.Shell(trailerScript, slices.Concat([]string{random, strconv.FormatBool(streams.Tty)}, command)...), streams)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.missing == 0:
		return t.code, nil
	case err == nil && code == 0:
		err = holdfast.Errorf(holdfast.ErrUnavailable, "the connection to pod %s ended before the command did", in.Pod)
	}
	return code, err // the container may have been killed
}

// trailers collects the trailers of a command's streams.
type trailers struct {
	marker   []byte
	complete func() // called when the last has arrived

	mu            sync.Mutex
	missing, code int
}

// filter returns a writer that passes a stream on to w, which may be nil, without its trailer.
func (t *trailers) filter(w io.Writer) io.Writer {
	t.missing++
	return &trailerFilter{trailers: t, out: cmp.Or(w, io.Discard)}
}

type trailerFilter struct {
	*trailers
	out   io.Writer
	held  []byte // may be the start of the trailer
	ended bool
}

func (f *trailerFilter) Write(p []byte) (int, error) {
	if f.ended {
		return len(p), nil
	}
	data := append(f.held, p...)
	end := bytes.Index(data, f.marker)
	if end < 0 {
		if end = bytes.LastIndexByte(data, f.marker[0]); end < 0 || !bytes.HasPrefix(f.marker, data[end:]) {
			end = len(data)
		}
	}
	if end > 0 {
		if _, err := f.out.Write(data[:end]); err != nil {
			return 0, err
		}
	}
	if f.held = append(data[:0], data[end:]...); len(f.held) >= len(f.marker)+codeDigits {
		f.mu.Lock()
		defer f.mu.Unlock()
		code, err := strconv.Atoi(string(f.held[len(f.marker):][:codeDigits]))
		if f.ended = true; err != nil {
			return 0, err
		}
		if f.code, f.missing = code, f.missing-1; f.missing == 0 {
			f.complete()
		}
	}
	return len(p), nil
}
