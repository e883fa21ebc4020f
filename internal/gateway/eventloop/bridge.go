package eventloop

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http1"
)

// bridge connects an HTTP/2 stream that the loops cannot serve to a nethttp handler running in its
// own goroutine. The loop and the handler exchange data through two bounded buffers.
type bridge struct {
	loop *loop
	ctx  context.Context
	end  context.CancelFunc
	kick func() // runs pump; posted to the loop

	more chan struct{} // signaled when in has data
	room chan struct{} // signaled when out has space

	mu      sync.Mutex
	posted  bool // kick is queued
	in      []byte
	inEnd   bool
	used    int // request body bytes read by the handler
	heads   []bridgedHead
	out     []byte
	trailer []byte // as header lines
	done    bool   // the handler has returned
	failed  bool   // the response is incomplete
}

// bridgedHead is the head of a final or interim response.
type bridgedHead struct {
	status int
	header http.Header
}

// bridgeBytes limits how far a handler can write ahead of the client.
const bridgeBytes = 64 << 10

var errStreamGone = errors.New("the client canceled the request")

// delegateStream passes stream c, whose request head is head, to package nethttp.
func (l *loop) delegateStream(c *conn, head []byte) {
	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(head)))
	if err != nil {
		l.refuse(c, &http1.Error{Status: http.StatusBadRequest, Text: "malformed request"})
		return
	}
	b := &bridge{loop: l, more: make(chan struct{}, 1), room: make(chan struct{}, 1)}
	b.ctx, b.end = context.WithCancel(context.Background())
	gen := c.gen
	b.kick = func() {
		if c.gen == gen {
			l.pump(c)
		}
	}
	c.stream.bridge = b
	r.Proto, r.ProtoMajor, r.ProtoMinor = "HTTP/2.0", 2, 0
	r.TransferEncoding, r.RemoteAddr = nil, c.client.String()
	if r.Body = http.NoBody; !c.stream.Ended() {
		r.Body = &bridgedBody{bridge: b, expect: r.Header.Get("Expect") != ""}
	}
	if t := c.stream.mux.conn.tls; t != nil {
		state := t.conn.ConnectionState()
		r.TLS = &state
	}
	go b.serve(l.srv.cfg.Std.Handler(c.site.Site), r.WithContext(b.ctx))
}

// serve runs the handler. A panic, which is how a handler aborts a response, resets the stream.
func (b *bridge) serve(h http.Handler, r *http.Request) {
	w := &bridgedWriter{bridge: b, header: http.Header{}, head: r.Method == http.MethodHead}
	defer b.end()
	defer func() {
		whole := recover() == nil
		if whole && w.status == 0 {
			w.WriteHeader(http.StatusOK)
		}
		b.change(func() { b.done, b.failed, b.trailer = true, !whole, w.trailers() })
	}()
	h.ServeHTTP(w, r)
}

// change runs f under the lock and notifies the loop.
func (b *bridge) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
	if !b.posted {
		b.posted = true
		b.loop.post(b.kick)
	}
}

// pump moves the handler's output to the client, as far as the client accepts it.
func (l *loop) pump(c *conn) {
	st := c.stream
	b := st.bridge
	b.mu.Lock()
	defer b.mu.Unlock()
	b.posted = false
	if b.failed {
		l.closeStream(c)
		return
	}
	l.consumed(c, b.used)
	b.used = 0
	for i, h := range b.heads {
		end := b.done && i == len(b.heads)-1 && len(b.out) == 0 && len(b.trailer) == 0
		if l.bridgeHead(c, h, end); end {
			l.endStream(c)
			return
		}
	}
	b.heads = nil
	if c.blocked() || len(b.out) == 0 && !b.done {
		return
	}
	st.last = append(st.last, b.trailer...)
	l.streamWrite(c, b.out, b.done)
	b.out = b.out[:0]
	signal(b.room)
	switch {
	case b.done:
		l.endStream(c)
	case c.blocked():
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	}
}

func (l *loop) bridgeHead(c *conn, h bridgedHead, end bool) {
	m := c.stream.mux
	l.touch(m)
	m.Respond(c.stream.Stream, h.status)
	emit := l.emitTo(m)
	for name, values := range h.header {
		for _, v := range values {
			emit([]byte(name), []byte(v))
		}
	}
	if m.EndHead(end); end {
		c.stream.Stream = nil
	}
}

// cancel cancels the handler because its client is gone.
func (b *bridge) cancel() { b.end() }

// body buffers the next part of the request body. The flow control window limits the buffer's size.
func (b *bridge) body(p []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.in = append(b.in, p...)
	signal(b.more)
}

func (b *bridge) bodyEnd() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inEnd = true
	signal(b.more)
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// wait returns when c is signaled. It returns an error if the stream is gone or the deadline
// passes.
func (b *bridge) wait(c chan struct{}, by time.Time) error {
	var late <-chan time.Time
	if !by.IsZero() {
		t := time.NewTimer(time.Until(by))
		defer t.Stop()
		late = t.C
	}
	select {
	case <-c:
		return nil
	case <-b.ctx.Done():
		return errStreamGone
	case <-late:
		return os.ErrDeadlineExceeded
	}
}

// bridgedBody is the request body that the handler reads.
type bridgedBody struct {
	*bridge
	expect bool // the client is waiting for 100 Continue
}

func (r *bridgedBody) Read(p []byte) (int, error) {
	if r.expect {
		r.expect = false
		r.change(func() { r.heads = append(r.heads, bridgedHead{status: http.StatusContinue}) })
	}
	for {
		if n, err := r.take(p); n > 0 || err != nil {
			return n, err
		}
		if err := r.wait(r.more, time.Time{}); err != nil {
			return 0, err
		}
	}
}

func (r *bridgedBody) take(p []byte) (n int, err error) {
	r.mu.Lock()
	n = copy(p, r.in)
	r.in = r.in[:copy(r.in, r.in[n:])]
	if len(r.in) == 0 && n == 0 && r.inEnd {
		err = io.EOF
	}
	r.mu.Unlock()
	if n > 0 {
		r.change(func() { r.used += n })
	}
	return n, err
}

func (r *bridgedBody) Close() error { return nil }

// bridgedWriter is the handler's http.ResponseWriter.
type bridgedWriter struct {
	*bridge
	header   http.Header
	declared []string // trailers
	status   int
	head     bool // the method is HEAD
	writeBy  time.Time
}

func (w *bridgedWriter) Header() http.Header { return w.header }

func (w *bridgedWriter) WriteHeader(status int) {
	if w.status != 0 {
		return
	}
	h := w.header.Clone()
	if status >= 200 {
		w.status = status
		if _, ok := h["Date"]; !ok {
			h.Set("Date", time.Now().UTC().Format(http.TimeFormat))
		}
		for _, list := range h.Values("Trailer") {
			for name := range strings.SplitSeq(list, ",") {
				w.declared = append(w.declared, http.CanonicalHeaderKey(strings.TrimSpace(name)))
			}
		}
	}
	for name := range h {
		if strings.HasPrefix(name, http.TrailerPrefix) || slices.Contains(w.declared, name) || hopByHop(name) {
			delete(h, name)
		}
	}
	w.change(func() { w.heads = append(w.heads, bridgedHead{status, h}) })
}

// hopByHop reports whether name is a connection-specific header, which HTTP/2 forbids.
func hopByHop(name string) bool {
	switch name {
	case "Connection", "Keep-Alive", "Proxy-Connection", "Transfer-Encoding", "Upgrade":
		return true
	}
	return false
}

func (w *bridgedWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	if w.head || w.status == http.StatusNoContent || w.status == http.StatusNotModified {
		return len(p), nil
	}
	for done := 0; done < len(p); {
		n := w.put(p[done:])
		if done += n; n > 0 {
			continue
		}
		if err := w.wait(w.room, w.writeBy); err != nil {
			return done, err
		}
	}
	return len(p), nil
}

// put writes as much of p as fits in the buffer.
func (w *bridgedWriter) put(p []byte) (n int) {
	w.change(func() {
		n = min(len(p), bridgeBytes-len(w.out))
		w.out = append(w.out, p[:n]...)
	})
	return n
}

// trailers returns the trailers as lines.
func (w *bridgedWriter) trailers() (lines []byte) {
	for name, values := range w.header {
		plain, marked := strings.CutPrefix(name, http.TrailerPrefix)
		if !marked && !slices.Contains(w.declared, name) || http1.Special([]byte(plain)) {
			continue
		}
		for _, v := range values {
			lines = append(append(append(lines, plain...), ": "...), v...)
			lines = append(lines, crlf...)
		}
	}
	return lines
}

// The methods below support http.ResponseController. Writes are flushed immediately, and reads and
// writes never block each other.

func (w *bridgedWriter) FlushError() error { return w.ctx.Err() }

// EnableFullDuplex does nothing: streams are always full duplex.
func (w *bridgedWriter) EnableFullDuplex() error { return nil }

func (w *bridgedWriter) SetWriteDeadline(t time.Time) error {
	w.writeBy = t
	return nil
}
