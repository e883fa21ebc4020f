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

// beginSite answers the request in l.req, which has no body, from a static site. It reports false when the backend has
// none that is ready: the request then takes the way of all others.
func (l *loop) beginSite(x *exchange, data []byte) bool {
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
	x.sentAll, x.lastly = true, req.Close
	path := text(req.Path)
	if x.route.Strip {
		path = x.route.StripPath(string(req.Path))
	}
	l.askSite(req, path, data)
	a := ep.Site.Answer(&l.ask)
	x.view.Traffic(x.route).Begin()
	l.consume(c, data, req.Size)
	c.phase = waiting
	l.serve(x, &a)
	return true
}

// serveHeld answers a request that waited for its static site from the head that was to be sent to a replica.
func (l *loop) serveHeld(x *exchange) {
	ok, err := l.req.Parse(x.buf, len(x.buf)+1)
	if !ok || err != nil {
		l.fail(x, upstream.ErrBadResponse)
		return
	}
	l.askSite(&l.req, text(l.req.Path), x.buf)
	a := x.ep.Site.Answer(&l.ask)
	l.serve(x, &a)
}

// askSite makes l.ask the request for path whose head is at the start of data.
func (l *loop) askSite(req *http1.Request, path string, data []byte) {
	l.ask = static.Request{Method: text(req.Method), Path: path}
	if n := len(req.Path) + 1; n < len(req.Target) {
		l.ask.Query = text(req.Target[n:])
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

// condition returns where the field of that name belongs in l.ask; nil when it does not count.
func (l *loop) condition(name []byte) *string {
	switch {
	case http1.Folded(name, "range"):
		return &l.ask.Range
	case http1.Folded(name, "if-range"):
		return &l.ask.IfRange
	case http1.Folded(name, "if-match"):
		return &l.ask.IfMatch
	case http1.Folded(name, "if-none-match"):
		return &l.ask.IfNoneMatch
	case http1.Folded(name, "accept-encoding"):
		return &l.ask.AcceptEncoding
	case http1.Folded(name, "if-modified-since"):
		return &l.ask.IfModifiedSince
	case http1.Folded(name, "if-unmodified-since"):
		return &l.ask.IfUnmodifiedSince
	}
	return nil
}

// serve gives the client an answer. What is small and in memory is written at once.
func (l *loop) serve(x *exchange, a *static.Answer) {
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

func (l *loop) serveText(x *exchange, a *static.Answer) {
	var body []byte
	if !a.Head && a.File == nil {
		body = []byte(a.Text)
		x.out = int64(len(body))
	}
	l.served(x, l.siteHead(x, a, len(body) > 0), body)
}

// siteHead returns the head of an answer, in l.head, or gives it to a client of HTTP/2 and returns nothing. body tells
// whether one follows.
func (l *loop) siteHead(x *exchange, a *static.Answer, body bool) []byte {
	head := a.AppendHead(l.head[:0], http.StatusText(a.Status))
	if x.visit != nil {
		head = l.dressLines(x, head)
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
	if x.lastly || x.front.site.closing || !x.sentAll {
		x.lastly = true
		head = append(head, "Connection: close\r\n"...)
	}
	head = append(head, crlf...)
	l.head = head[:0]
	return head
}

// served writes an answer that is all here.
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

// load has a file's content read by another goroutine: the disk may take its time, the loop may not.
func (l *loop) load(x *exchange, a *static.Answer) {
	id, answer := x.id, *a
	l.due(x.front, l.srv.cfg.Limits.Response)
	go func() {
		_, err := answer.File.Load()
		l.post(func() { l.loaded(x, id, &answer, err) })
	}()
}

func (l *loop) loaded(x *exchange, id uint64, a *static.Answer, err error) {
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

// date is the value of Date, made once a second.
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

// serving is a body that is being sent from a file, or in parts.
type serving struct {
	content *static.Content
	parts   []static.Part
	told    bool  // the text of the first part was written
	warming bool  // what comes next is being read from the disk
	checked int64 // of the first part's file: in memory up to there
	whole   [1]static.Part
}

func (l *loop) newServing() *serving {
	if n := len(l.servings); n > 0 {
		s := l.servings[n-1]
		l.servings = l.servings[:n-1]
		return s
	}
	return &serving{}
}

func (l *loop) putServing(s *serving) {
	*s = serving{}
	l.servings = append(l.servings, s)
}

// startStream sends the head of an answer, and then its body as the client takes it.
func (l *loop) startStream(x *exchange, a *static.Answer, content *static.Content) {
	s := l.newServing()
	s.content, s.parts = content, a.Parts
	if a.Whole() {
		s.whole[0] = static.Part{To: a.Length}
		s.parts = s.whole[:]
	}
	x.serving = s
	if head := l.siteHead(x, a, true); len(head) > 0 && !l.writeMore(x.front, head) {
		l.abort(x.front)
		return
	}
	l.stream(x)
}

// writeMore is write for what more follows.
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

// sendTurn is how much of a file is sent before the others have their turn, in one call if the socket takes it.
const sendTurn = 2 << 20

// stream sends what the client takes of x's body. It goes on when the client can take more, after the others' turn, or
// when what is not in memory was read.
func (l *loop) stream(x *exchange) {
	c, s := x.front, x.serving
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
		case !s.told && p.Text != "":
			s.told = true
			x.out += int64(len(p.Text))
			if !l.writeBody(c, []byte(p.Text)) {
				l.abort(c)
				return
			}
		case p.From == p.To:
			s.parts, s.told, s.checked = s.parts[1:], false, 0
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
		l.due(c, l.srv.cfg.Limits.Stall)
	}
}

// sendPart sends some of p. It reports false when the exchange goes on later, or is over.
func (l *loop) sendPart(x *exchange, p *static.Part) (int, bool) {
	c, s := x.front, x.serving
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
		l.due(c, l.srv.cfg.Limits.Stall)
		return 0, false
	case errno == unix.EINTR:
		return 0, true
	case errno != 0 || sent == 0: // broken, or the file is shorter than it was
		l.abort(c)
		return 0, false
	}
	p.From += int64(sent)
	x.out += int64(sent)
	return sent, true // fewer than n bytes do not mean that the socket is full: it need not become writable again
}

// stayWarm is for how long a file that was found in memory is taken to stay there.
const stayWarm = time.Second

// inMemory reports whether n bytes of a body from the offset on can be sent without the disk. It looks once at each, unless
// all of the file was there a moment ago.
func (l *loop) inMemory(s *serving, from int64, n int) bool {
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

// sendCopy sends data, the next of p. None is what a file gives that is shorter than it was.
func (l *loop) sendCopy(x *exchange, p *static.Part, data []byte) (int, bool) {
	if len(data) == 0 || !l.writeBody(x.front, data) {
		l.abort(x.front)
		return 0, false
	}
	p.From += int64(len(data))
	x.out += int64(len(data))
	return len(data), true
}

// writeBody writes a part of a body that more or the end follows.
func (l *loop) writeBody(c *conn, p []byte) bool {
	if c.stream == nil {
		return l.write(c, p)
	}
	l.streamWrite(c, p, false)
	return true
}

// warmUp is how much of a file that is not in memory is read at once.
const warmUp = 4 << 20

// warm has the next part of a file read by another goroutine, so that sending it does not wait for the disk.
func (l *loop) warm(x *exchange, from, to int64) {
	id, content := x.id, x.serving.content
	x.serving.warming = true
	l.due(x.front, l.srv.cfg.Limits.Response)
	go func() {
		readThrough(content.File, from, min(to, from+warmUp))
		l.post(func() {
			if x.id != id || x.serving == nil {
				return
			}
			c, gen := x.front, x.front.gen
			x.serving.warming, x.serving.checked = false, min(to, from+warmUp)
			l.stream(x)
			l.frontResume(c, gen)
		})
	}()
}
