package eventloop

import (
	"net/http"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/static"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// beginStatic serves the bodyless request in l.req from a static site. It reports false if the
// backend has no ready site; the request then takes the normal path.
func (l *loop) beginStatic(x *exchange, data []byte) bool {
	ep := x.backend.Pick(l.rand(), l.now, nil)
	if ep == nil {
		return false
	}
	if ep.Site == nil {
		ep.Done()
		return false
	}
	c, req := x.front, &l.req
	x.ep, x.last = ep, ep
	x.sentAll, x.closeAfter = true, req.Close
	path := text(req.Path)
	if x.route.Strip {
		path = x.route.StripPath(string(req.Path))
	}
	l.setStaticRequest(req, path, data)
	a := ep.Site.Respond(&l.staticReq)
	x.view.Traffic(x.route).Begin()
	l.consume(c, data, req.Size)
	c.phase = waiting
	l.serve(x, &a)
	return true
}

// serveHeld serves a request that waited for its static site. It parses the head that was built for
// a replica.
func (l *loop) serveHeld(x *exchange) {
	ok, err := l.req.Parse(x.buf, len(x.buf)+1)
	if !ok || err != nil {
		l.fail(x, upstream.ErrBadResponse)
		return
	}
	l.setStaticRequest(&l.req, text(l.req.Path), x.buf)
	a := x.ep.Site.Respond(&l.staticReq)
	l.serve(x, &a)
}

// setStaticRequest fills l.staticReq from the request for path, whose head is at the start of data.
func (l *loop) setStaticRequest(req *http1.Request, path string, data []byte) {
	l.staticReq = static.Request{Method: text(req.Method), Path: path}
	if n := len(req.Path) + 1; n < len(req.Target) {
		l.staticReq.Query = text(req.Target[n:])
	}
	for name, value := range req.Fields(data) {
		if to := l.condition(name); to != nil {
			if *to != "" {
				*to += ", " + string(value)
				continue
			}
			*to = text(value)
		}
	}
}

// condition returns the field of l.staticReq that stores the named header, or nil if the header is
// irrelevant.
func (l *loop) condition(name []byte) *string {
	switch {
	case http1.Folded(name, "range"):
		return &l.staticReq.Range
	case http1.Folded(name, "if-range"):
		return &l.staticReq.IfRange
	case http1.Folded(name, "if-match"):
		return &l.staticReq.IfMatch
	case http1.Folded(name, "if-none-match"):
		return &l.staticReq.IfNoneMatch
	case http1.Folded(name, "accept-encoding"):
		return &l.staticReq.AcceptEncoding
	case http1.Folded(name, "if-modified-since"):
		return &l.staticReq.IfModifiedSince
	case http1.Folded(name, "if-unmodified-since"):
		return &l.staticReq.IfUnmodifiedSince
	}
	return nil
}

// serve sends a static response. A small, cached body is written immediately.
func (l *loop) serve(x *exchange, a *static.Response) {
	x.status = int32(a.Status)
	if a.File == nil || a.Head || a.Length == 0 {
		l.serveText(x, a)
		return
	}
	content := a.File.Content()
	if content == nil {
		l.load(x, a)
		return
	}
	if content.File != nil || len(a.Parts) > 1 {
		l.startStream(x, a, content)
		return
	}
	body := content.Bytes
	if !a.Whole() {
		body = body[a.Parts[0].From:a.Parts[0].To]
	}
	x.out = int64(len(body))
	l.served(x, l.siteHead(x, a, true), body)
}

func (l *loop) serveText(x *exchange, a *static.Response) {
	var body []byte
	if !a.Head && a.File == nil {
		body = []byte(a.Text)
		x.out = int64(len(body))
	}
	l.served(x, l.siteHead(x, a, len(body) > 0), body)
}

// siteHead builds the response head in l.head and returns it. For HTTP/2 it sends the head and
// returns nil. body reports whether a body follows.
func (l *loop) siteHead(x *exchange, a *static.Response, body bool) []byte {
	head := a.AppendHead(l.head[:0], http.StatusText(a.Status))
	if x.reqCtx != nil {
		head = l.editHead(x, head)
	}
	head = append(head, "Date: "...)
	head = append(append(head, l.date.at(l.now)...), crlf...)
	head = x.appendSecure(head)
	x.started = true
	if x.front.stream != nil {
		l.head = head[:0]
		l.streamHead(x.front, a.Status, head, !body)
		return nil
	}
	if x.closeAfter || x.front.site.closing || !x.sentAll {
		x.closeAfter = true
		head = append(head, "Connection: close\r\n"...)
	}
	head = append(head, crlf...)
	l.head = head[:0]
	return head
}

// served writes a response that is completely in memory.
func (l *loop) served(x *exchange, head, body []byte) {
	c := x.front
	var ok bool
	switch {
	case c.stream != nil:
		if ok = true; len(body) > 0 {
			l.streamWrite(c, body, true)
		}
	case len(body) == 0:
		ok = l.write(c, head)
	case len(body) <= copyUpTo:
		ok = l.write(c, append(head, body...))
	default:
		ok = l.write(c, head, body)
	}
	if !ok {
		l.abort(c)
		return
	}
	l.complete(x)
}

// load reads a file's content in another goroutine, because the loop must not block on the disk.
func (l *loop) load(x *exchange, a *static.Response) {
	id, answer := x.id, *a
	l.setTimeout(x.front, l.srv.cfg.Limits.Response)
	go func() {
		_, err := answer.File.Load()
		l.post(func() { l.loaded(x, id, &answer, err) })
	}()
}

func (l *loop) loaded(x *exchange, id uint64, a *static.Response, err error) {
	if x.id != id {
		return
	}
	c, gen := x.front, x.front.gen
	if err != nil {
		l.srv.cfg.Log.Error("read file of a static site", "app", x.ep.App, "service", x.ep.Service, "err", err)
		l.fail(x, upstream.ErrUnreadable)
	} else {
		l.serve(x, a)
	}
	l.frontResume(c, gen)
}

// date caches the Date header value for one second.
type date struct {
	until time.Duration
	text  []byte
}

func (d *date) at(now time.Duration) []byte {
	if now >= d.until || d.text == nil {
		t := time.Now()
		d.text = t.UTC().AppendFormat(d.text[:0], http.TimeFormat)
		d.until = now + time.Second - time.Duration(t.Nanosecond())
	}
	return d.text
}

// fileBody is a response body that is being sent from a file, or in parts.
type fileBody struct {
	content  *static.Content
	parts    []static.Part
	textSent bool  // the first part's text has been written
	warming  bool  // the next range is being read from disk
	checked  int64 // the first part is known to be in the page cache up to this offset
	whole    [1]static.Part
}

func (l *loop) newFileBody() *fileBody {
	if n := len(l.freeFiles); n > 0 {
		s := l.freeFiles[n-1]
		l.freeFiles = l.freeFiles[:n-1]
		return s
	}
	return &fileBody{}
}

func (l *loop) putFileBody(s *fileBody) {
	*s = fileBody{}
	l.freeFiles = append(l.freeFiles, s)
}

// startStream sends the response head, then the body as the client accepts it.
func (l *loop) startStream(x *exchange, a *static.Response, content *static.Content) {
	s := l.newFileBody()
	s.content, s.parts = content, a.Parts
	if a.Whole() {
		s.whole[0] = static.Part{To: a.Length}
		s.parts = s.whole[:]
	}
	x.file = s
	if head := l.siteHead(x, a, true); len(head) > 0 && !l.writeMore(x.front, head) {
		l.abort(x.front)
		return
	}
	l.stream(x)
}

// writeMore is like write but hints that more data follows.
func (l *loop) writeMore(c *conn, p []byte) bool {
	if c.tls != nil || c.blocked() {
		return l.write(c, p)
	}
	n, errno := sendMore(c.fd, p)
	switch {
	case errno == unix.EAGAIN || errno == unix.EINTR:
		n = 0
	case errno != 0:
		return false
	}
	return n == len(p) || l.write(c, p[n:])
}

// sendTurn is how much of a file is sent before yielding to other connections. It takes one system
// call if the socket has room.
const sendTurn = 2 << 20

// stream sends as much of x's body as the client accepts. It is called again when the client
// becomes writable, after yielding, or when a disk read completes.
func (l *loop) stream(x *exchange) {
	c, s := x.front, x.file
	for turn := 0; !c.blocked() && !s.warming; {
		if len(s.parts) == 0 {
			if c.stream != nil {
				l.streamWrite(c, nil, true)
			}
			l.complete(x)
			return
		}
		p := &s.parts[0]
		switch {
		case !s.textSent && p.Text != "":
			s.textSent = true
			x.out += int64(len(p.Text))
			if !l.writeBody(c, []byte(p.Text)) {
				l.abort(c)
				return
			}
		case p.From == p.To:
			s.parts, s.textSent, s.checked = s.parts[1:], false, 0
		case turn >= sendTurn:
			l.later(c)
			return
		default:
			n, ok := l.sendPart(x, p)
			if !ok {
				return
			}
			turn += n
		}
	}
	if !s.warming {
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
	}
}

// sendPart sends some of p. It reports false if the exchange is suspended or has ended.
func (l *loop) sendPart(x *exchange, p *static.Part) (int, bool) {
	c, s := x.front, x.file
	n := int(min(p.To-p.From, sendTurn))
	switch {
	case s.content.File == nil:
		return l.sendCopy(x, p, s.content.Bytes[p.From:p.From+int64(n)])
	case !l.inMemory(s, p.From, n):
		l.warm(x, p.From, p.To)
		return 0, false
	case c.tls != nil || c.stream != nil:
		n, _ = readAt(s.content.FD, p.From, l.backBuf[:min(n, len(l.backBuf))])
		return l.sendCopy(x, p, l.backBuf[:max(n, 0)])
	}
	sent, errno := sendFile(c.fd, s.content.FD, p.From, n)
	runtime.KeepAlive(s.content)
	switch {
	case errno == unix.EAGAIN:
		l.arm(c)
		l.setTimeout(c, l.srv.cfg.Limits.Stall)
		return 0, false
	case errno == unix.EINTR:
		return 0, true
	case errno != 0 || sent == 0: // broken connection, or the file was truncated
		l.abort(c)
		return 0, false
	}
	p.From += int64(sent)
	x.out += int64(sent)
	return sent, true // a short write does not imply a full socket, so EPOLLOUT may never come
}

// stayWarm is how long a file found in the page cache is assumed to stay there.
const stayWarm = time.Second

// inMemory reports whether n bytes of a body starting at offset from are in the page cache. It
// checks each range once, and not at all if the whole file was cached recently.
func (l *loop) inMemory(s *fileBody, from int64, n int) bool {
	end := from + int64(n)
	if end <= s.checked || l.now < time.Duration(s.content.Warm.Load()) {
		return true
	}
	if begin := max(from, s.checked); !resident(s.content.FD, begin, int(end-begin), l.backBuf) {
		return false
	}
	if s.checked = end; &s.parts[0] == &s.whole[0] && end == s.whole[0].To {
		s.content.Warm.Store(int64(l.now + stayWarm))
	}
	return true
}

// sendCopy sends data, the next bytes of p. Empty data means that the file was truncated.
func (l *loop) sendCopy(x *exchange, p *static.Part, data []byte) (int, bool) {
	if len(data) == 0 || !l.writeBody(x.front, data) {
		l.abort(x.front)
		return 0, false
	}
	p.From += int64(len(data))
	x.out += int64(len(data))
	return len(data), true
}

// writeBody writes part of a body without ending it.
func (l *loop) writeBody(c *conn, p []byte) bool {
	if c.stream == nil {
		return l.write(c, p)
	}
	l.streamWrite(c, p, false)
	return true
}

// warmUp is how much of an uncached file is prefetched at a time.
const warmUp = 4 << 20

// warm prefetches the next part of a file in another goroutine, so that sending it does not block
// on the disk.
func (l *loop) warm(x *exchange, from, to int64) {
	id, content := x.id, x.file.content
	x.file.warming = true
	l.setTimeout(x.front, l.srv.cfg.Limits.Response)
	go func() {
		readThrough(content.File, from, min(to, from+warmUp))
		l.post(func() {
			if x.id != id || x.file == nil {
				return
			}
			c, gen := x.front, x.front.gen
			x.file.warming, x.file.checked = false, min(to, from+warmUp)
			l.stream(x)
			l.frontResume(c, gen)
		})
	}()
}
