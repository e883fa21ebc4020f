package nethttp

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// replayBody is a request body that buffers what was read, up to a limit, so that the request can
// be retried. Each attempt has its own reader.
type replayBody struct {
	from  io.Reader
	limit int

	over  atomic.Bool  // more was read than the limit
	total atomic.Int64 // bytes read

	mu   sync.Mutex // held while reading from the client
	kept []byte
	err  error
	turn *tryBody // the only reader allowed to read
}

// newReplayBody returns nil when r has no body.
func newReplayBody(r *http.Request, from io.Reader, limit int) *replayBody {
	if r.Body == nil || r.Body == http.NoBody || r.ContentLength == 0 {
		return nil
	}
	return &replayBody{from: from, limit: limit}
}

// replayLimit returns how much of x's body is kept for another attempt. Any request of a session may
// be resent, because a replica that does not own the session does nothing.
func (s *Server) replayLimit(x *exchange) int {
	if x.session == "" && !upstream.Idempotent(x.request.Method) {
		return 0
	}
	return s.cfg.Limits.ReplayBytes
}

// try returns a reader of the whole body. Earlier readers fail from now on, since a transport may
// still be using one.
func (b *replayBody) try(onProgress func()) *tryBody {
	t := &tryBody{body: b, onProgress: onProgress}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.turn = t
	return t
}

// replayable reports whether everything read so far is buffered. It is true for a nil body.
func (b *replayBody) replayable() bool {
	return b == nil || !b.over.Load()
}

// size returns the number of bytes read; 0 for a nil body.
func (b *replayBody) size() int64 {
	if b == nil {
		return 0
	}
	return b.total.Load()
}

// failed returns the error from reading the client's body, or nil.
func (b *replayBody) failed() error {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err == io.EOF { //nolint:errorlint // Read returns io.EOF unwrapped
		return nil
	}
	return b.err
}

func (b *replayBody) keep(p []byte) {
	b.total.Add(int64(len(p)))
	if len(p) > 0 && len(b.kept)+len(p) > b.limit {
		b.over.Store(true)
	}
	if b.over.Load() {
		return
	}
	b.kept = append(b.kept, p...)
}

var errOldTry = errors.New("the request is being retried")

// tryBody is one attempt's reader of a replayBody.
type tryBody struct {
	body       *replayBody
	onProgress func()
	at         int64
}

func (t *tryBody) Read(p []byte) (int, error) {
	b := t.body
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.turn != t:
		return 0, errOldTry
	case t.at < int64(len(b.kept)):
		n := copy(p, b.kept[t.at:])
		t.at += int64(n)
		return n, nil
	case t.at < b.total.Load():
		return 0, errOldTry // the limit was exceeded while an earlier attempt was being abandoned
	case b.err != nil:
		return 0, b.err
	}
	n, err := b.from.Read(p)
	b.keep(p[:n])
	b.err = err
	t.at += int64(n)
	if n > 0 {
		t.onProgress()
	}
	return n, err
}

// Close does nothing. The server closes the client's body when the handler returns.
func (t *tryBody) Close() error { return nil }
