// Package nethttp is the gateway's HTTP data path built on net/http and httputil.ReverseProxy. It
// has no listeners: it serves the connections that the event loops delegate to it, and HTTP/3 requests.
//
// May import only gateway/{access,affinity,filter,http1,message,route,trace,upstream}
// and the standard library.
package nethttp

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/access"
	"github.com/holdfast/holdfast/internal/gateway/affinity"
	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/http1"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Config configures a Server.
type Config struct {
	Set    *upstream.Set
	Limits upstream.Limits
	Access *access.Log // nil: none
	Secure Secure      // nil: no HTTPS
	// Tracer records spans. If nil, trace headers are forwarded unchanged.
	Tracer *trace.Tracer
	// Affinity returns a service's session affinity, or nil. It is called only for routes with
	// sessions.
	Affinity func(app, service string) *affinity.Affinity
	Log      *slog.Logger
}

// Server serves HTTP. Safe for concurrent use.
type Server struct {
	cfg   Config
	proxy *httputil.ReverseProxy
	pools sync.Map // *upstream.Endpoint → *pool
}

// Site describes how one listener's requests are routed. If Port is set, all go to that published
// port's route. Otherwise the routing table decides.
type Site struct {
	Port *route.Listen
	TLS  *tls.Config // nil: clear text
}

// Route returns the route of a request as route.Table.Match does, or nil.
func (s Site) Route(v *upstream.View, host, path string) *route.Route {
	if s.Port == nil {
		return v.Table.Match(host, path)
	}
	for _, p := range v.Table.Ports {
		if p.Listen == *s.Port {
			return p.HTTP
		}
	}
	return nil
}

// Resolve is route.Table.Resolve. A published port has one route for all paths, so it leaves them as they are.
func (s Site) Resolve(v *upstream.View, req *message.Request) (*route.Route, error) {
	if s.Port == nil {
		return v.Table.Resolve(req)
	}
	r := s.Route(v, req.Host, req.Path)
	if r != nil {
		r.DropReserved(req.Header)
	}
	return r, nil
}

// Unrouted returns the response for a request to host for which Resolve returned no route. err is
// Resolve's error.
func Unrouted(host string, err error) *filter.Response {
	if err != nil {
		return filter.Plain(http.StatusBadRequest, err.Error())
	}
	return FilterResponse(upstream.NoRoute(host))
}

// New returns a Server.
func New(cfg Config) *Server {
	cfg.Limits = cfg.Limits.WithDefaults()
	s := &Server{cfg: cfg}
	s.proxy = &httputil.ReverseProxy{
		Rewrite:   rewrite,
		Transport: roundTripper{s},
		ModifyResponse: func(resp *http.Response) error {
			return exchangeOf(resp.Request.Context()).editResponse(resp)
		},
		ErrorHandler: s.fail,
		ErrorLog:     slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
		BufferPool:   bufferPool{},
	}
	return s
}

// Handler returns a handler for requests to site that another server has read.
func (s *Server) Handler(site Site) http.Handler { return handler{s, site} }

// exchange is one in-flight request.
type exchange struct {
	start   time.Time
	view    *upstream.View
	route   *route.Route
	backend *upstream.Backend
	rec     *recorder
	body    *replayBody    // nil: no body
	copy    *mirrorRequest // nil: the request is not mirrored
	last    *upstream.Endpoint
	tries   int
	err     error
	request *message.Request // the client's request, after the route's filters

	affinity   *affinity.Affinity   // nil: any replica may serve it
	session    string               // "": none
	assignment *affinity.Assignment // for this attempt

	traced
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

type handler struct {
	*Server
	site Site
}

// originOf returns the peer of r's connection or, if that is a trusted proxy, the client that it names. It updates r.RemoteAddr.
func (h handler) originOf(v *upstream.View, r *http.Request) message.Origin {
	peer, _ := netip.ParseAddrPort(r.RemoteAddr)
	from := message.Origin{Client: peer, Secure: h.site.TLS != nil}
	if proxies := v.Table.TrustedProxies; proxies.Has(peer.Addr()) {
		from = from.Forwarded(proxies.Has, r.Header["X-Forwarded-For"], r.Header["X-Forwarded-Proto"])
		r.RemoteAddr = from.Client.String()
	}
	return from
}

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	view := h.cfg.Set.View()
	from := h.originOf(view, r)
	for name := range r.Header {
		if http1.Claimed([]byte(name)) {
			delete(r.Header, name)
		}
	}
	dropNominated(r.Header)
	x := &exchange{start: time.Now(), view: view, request: message.Of(r)}
	x.request.Secure = from.Secure
	rec := &recorder{ResponseWriter: w, control: http.NewResponseController(w), stall: h.cfg.Limits.Stall, streams: r.ProtoMajor >= 2}
	defer h.finish(x, rec, r)
	defer func() { x.assignment.Leave() }()
	path := x.request.Path
	if r.Method == http.MethodConnect || !strings.HasPrefix(path, "/") {
		write(rec, upstream.Response{Status: http.StatusNotImplemented, Text: "this is not a forward proxy"})
		return
	}
	if h.enforceTLS(view, from, rec, r) {
		return
	}
	if x.route, x.err = h.site.Resolve(x.view, x.request); x.route == nil {
		Unrouted(r.Host, x.err).Write(rec)
		return
	}
	x.view.Traffic(x.route).Begin()
	h.trace(x, r)
	x.rec, x.backend = rec, x.view.Backend(x.route)
	if c := x.route.Canary; c != nil && c.Selects(x.request) {
		x.backend = x.view.Backends[c.Backend.Index]
	}
	r = r.WithContext(context.WithValue(r.Context(), exchangeKey{}, x))
	if x.route.Filter == nil {
		h.forward(rec, r)
		return
	}
	x.route.Filter.Serve(rec, r, x.request, x.admit(r), http.HandlerFunc(h.forward))
}

// dropNominated removes the headers that Connection names, and their names from Connection. ReverseProxy would do it only
// after the filters, and so let a client remove headers that they set.
func dropNominated(h http.Header) {
	lines := h["Connection"]
	delete(h, "Connection")
	for _, line := range lines {
		for name := range strings.SplitSeq(line, ",") {
			switch name = strings.TrimSpace(name); strings.ToLower(name) {
			case "close", "keep-alive", "upgrade", "te":
				h.Add("Connection", name)
			case "connection":
			default:
				h.Del(name)
			}
		}
	}
}

// forward proxies r to a replica. r's context holds its exchange.
func (s *Server) forward(w http.ResponseWriter, r *http.Request) {
	x := exchangeOf(r.Context())
	_ = x.rec.control.EnableFullDuplex() // a replica may respond before the request body ends
	x.backend.Earn()
	if !s.resolveSession(x, w) {
		return
	}
	x.copy = s.newMirrorRequest(x, r)
	defer x.copy.end()
	x.body = newReplayBody(r, x.copy.tee(stallReader{x.rec, r.Body}), s.replayLimit(x))
	// The proxy aborts a broken response only under a net/http server. HTTP/2 and HTTP/3 streams come from other servers.
	if r.Context().Value(http.ServerContextKey) == nil {
		r = r.WithContext(context.WithValue(r.Context(), http.ServerContextKey, otherServer))
	}
	s.proxy.ServeHTTP(w, r)
}

var otherServer = new(http.Server)

// finish records the request's statistics. It also runs when the proxy panics with
// http.ErrAbortHandler.
func (h handler) finish(x *exchange, rec *recorder, r *http.Request) {
	took := time.Since(x.start)
	in := x.body.size()
	if x.route != nil {
		x.view.Traffic(x.route).Count(rec.status, took, in, rec.out)
	}
	if x.last != nil {
		x.last.Traffic.Count(rec.status, took, in, rec.out)
		x.last.RecordResult(rec.status < 500, h.cfg.Set.Now())
	}
	h.endSpan(x, rec, in, took)
	if !h.cfg.Access.Wants(rec.status, x.route.AccessLog()) {
		return
	}
	e := access.Entry{
		Start: x.start, Client: r.RemoteAddr, Method: r.Method, Host: r.Host, Path: r.RequestURI,
		Status: rec.status, In: in, Out: rec.out, Took: took, Tries: x.tries,
		Trace: x.traceID(r),
	}
	if x.route != nil {
		e.App, e.Service = x.route.Backend.App, x.route.Backend.Service
	}
	if x.last != nil {
		e.Release, e.Replica = x.last.Release, x.last.Replica.ID
	}
	if x.err != nil {
		e.Error = x.err.Error()
	}
	h.cfg.Access.Write(&e)
}

// rewrite builds the replica's request from the client's. The proxy has already removed hop-by-hop
// headers.
func rewrite(p *httputil.ProxyRequest) {
	x := exchangeOf(p.In.Context())
	path := x.route.StripPath(x.request.Path)
	if x.route.Filter != nil {
		path = x.route.Filter.Path(path)
	}
	p.Out.URL.Scheme, p.Out.URL.Host = "http", x.backend.Desc().Service
	if u, err := p.Out.URL.Parse(escapeOnce(path)); err == nil {
		p.Out.URL.Path, p.Out.URL.RawPath = u.Path, u.RawPath
	}
	p.Out.URL.RawQuery = p.In.URL.RawQuery
	p.Out.Host = p.In.Host
	if isHTTP(p.Out.Header.Get("Upgrade")) { // later requests would bypass the gateway's rules
		p.Out.Header.Del("Upgrade")
		p.Out.Header.Del("Connection")
	}
	p.SetXForwarded()
	proto := x.request.Scheme()
	p.Out.Header.Set("X-Forwarded-Proto", proto)
	p.Out.Header.Set("Forwarded", Forwarded(p.In.RemoteAddr, p.In.Host, proto))
	if _, ok := p.In.Header["User-Agent"]; !ok {
		p.Out.Header["User-Agent"] = nil // or the transport adds its own
	}
	x.inject(p.Out.Header)
	if x.route.Filter != nil {
		p.Out.Host = x.route.Filter.Outgoing(message.HTTP(p.Out.Header), p.Out.Host)
	}
}

// isHTTP reports whether an Upgrade header offers a protocol that is a form of HTTP or can carry
// one.
func isHTTP(upgrade string) bool {
	for protocol := range strings.SplitSeq(upgrade, ",") {
		name, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(protocol)), "/")
		if name == "h2c" || name == "http" || name == "tls" {
			return true
		}
	}
	return false
}

// escapeOnce keeps a path that starts with "//" from being read as an authority.
func escapeOnce(path string) string {
	if strings.HasPrefix(path, "//") {
		return "/." + path
	}
	return path
}

// Forwarded returns the value of a Forwarded header (RFC 7239).
func Forwarded(client, host, proto string) string {
	node := client
	if ap, err := netip.ParseAddrPort(client); err == nil {
		addr := ap.Addr().Unmap()
		if node = addr.String(); addr.Is6() {
			node = `"[` + node + `]"`
		}
	}
	return "for=" + node + ";host=" + strconv.Quote(host) + ";proto=" + proto
}

// fail sends an error response for a request that no replica served.
func (s *Server) fail(w http.ResponseWriter, r *http.Request, err error) {
	x := exchangeOf(r.Context())
	x.err = err
	if r.Context().Err() != nil {
		return // the client is gone
	}
	if big := new(http.MaxBytesError); errors.As(x.body.failed(), &big) {
		filter.TooLarge(big.Limit).Write(w)
		return
	}
	be := x.backend.Desc()
	write(w, upstream.Failure(be.App+"/"+be.Service, err))
}

func write(w http.ResponseWriter, a upstream.Response) { FilterResponse(a).Write(w) }

// FilterResponse converts a response generated by the gateway to a filter.Response.
func FilterResponse(a upstream.Response) *filter.Response {
	out := filter.Plain(a.Status, a.Text)
	if a.RetryAfter > 0 {
		out.Header.Add("Retry-After", strconv.Itoa(a.RetryAfter))
	}
	return out
}

// recorder records a response's status and size, and applies the stall timeout to each write.
type recorder struct {
	http.ResponseWriter
	control *http.ResponseController
	stall   time.Duration
	streams bool   // HTTP/2 and 3
	hsts    string // Strict-Transport-Security value, or ""
	altSvc  string // Alt-Svc value, or ""
	status  int
	out     int64
}

// WriteHeader forwards status, except a replica's 100 Continue. The server sends its own when the
// body is read.
func (r *recorder) WriteHeader(status int) {
	if status == http.StatusContinue {
		return
	}
	if r.status == 0 && (status >= 200 || status == http.StatusSwitchingProtocols) {
		r.status = status
	}
	if r.hsts != "" && status >= 200 {
		r.Header().Set("Strict-Transport-Security", r.hsts)
	}
	if r.altSvc != "" && status >= 200 {
		r.Header().Set("Alt-Svc", r.altSvc)
	}
	if _, ok := r.Header()["Content-Type"]; !ok && status >= 200 {
		r.Header()["Content-Type"] = nil // or the server guesses one from the body
	}
	r.ResponseWriter.WriteHeader(status)
}

func (r *recorder) Write(p []byte) (int, error) {
	if r.status == 0 {
		r.status = http.StatusOK
	}
	r.setDeadline()
	n, err := r.ResponseWriter.Write(p)
	r.clearDeadline()
	r.out += int64(n)
	return n, err
}

// Unwrap lets http.ResponseController flush and hijack.
func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// stallReader reads the client's body and applies the stall timeout to each read.
type stallReader struct {
	rec  *recorder
	body io.Reader
}

func (s stallReader) Read(p []byte) (int, error) {
	_ = s.rec.control.SetReadDeadline(time.Now().Add(s.rec.stall))
	n, err := s.body.Read(p)
	if s.rec.streams {
		_ = s.rec.control.SetReadDeadline(time.Time{})
	}
	return n, err
}

type bufferPool struct{}

var buffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

func (bufferPool) Get() []byte  { return buffers.Get().(*[32 << 10]byte)[:] }
func (bufferPool) Put(b []byte) { buffers.Put((*[32 << 10]byte)(b)) }
