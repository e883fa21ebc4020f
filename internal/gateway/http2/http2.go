// Package http2 implements the server side of HTTP/2 (RFC 9113): frames, streams, flow control and
// limits on clients. It does no I/O and reads no clock: bytes and the time go in, bytes and Handler
// calls come out. Requests are converted to HTTP/1.1 heads, so that one parser interprets all
// requests. In the steady state it allocates nothing per request.
//
// May import only its own subpackages, gateway/http1 and the standard library.
package http2

import (
	"fmt"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http2/hpack"
)

// Preface is the client connection preface (RFC 9113 §3.4).
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Handler receives a Conn's events. Its methods may call any method of the Conn except Feed.
type Handler interface {
	// Request starts a request. head is in HTTP/1.1 format, has Content-Length or Transfer-Encoding
	// if a body follows, and is valid until Request returns. The handler may set s.Owner.
	Request(s *Stream, head []byte)
	// TooLarge is called instead of Request if the head is too large.
	TooLarge(s *Stream)
	// Body delivers the next part of s's body, which is valid until Body returns. Call Consumed to
	// let the client send more. For the last part, s.Ended is true and End follows.
	Body(s *Stream, p []byte)
	// End ends s's request. trailers are header lines, valid until End returns.
	End(s *Stream, trailers []byte)
	// Reset reports that s was reset. s must not be used afterwards.
	Reset(s *Stream)
	// Writable reports that s's send window has grown, or the connection's if s is nil.
	Writable(s *Stream)
	// Acked reports that the client has acknowledged Drain.
	Acked()
}

// Limits are the limits of a connection.
type Limits struct {
	HeadBytes int  // of a request's head
	Streams   int  // concurrent streams
	Connect   bool // allow WebSockets (RFC 8441)
}

// Shared is state shared by connections that are used from one goroutine.
type Shared struct {
	Limits
	scratch hpack.Scratch
	head    headWriter
	emit    func(name, value []byte) // head.field
	free    *Stream
}

// NewShared returns a Shared.
func NewShared(l Limits) *Shared {
	sh := &Shared{Limits: l}
	sh.emit = sh.head.field
	return sh
}

// Stream is one request and its response.
type Stream struct {
	ID    uint32
	Owner any // for the handler's use

	send    int64 // send window
	recv    int64 // receive window
	unacked int64 // consumed but not yet returned in a WINDOW_UPDATE
	length  int64 // declared body bytes still to come; -1 if unknown
	ended   bool  // the client has ended its side
	next    *Stream
}

// Ended reports whether the client has sent all of its request.
func (s *Stream) Ended() bool { return s.ended }

const (
	maxFrame     = 16 << 10  // payload size, in both directions; never raised
	StreamWindow = 256 << 10 // receive window per stream
	connWindow   = 1 << 20   // receive window per connection
	maxWindow    = 1<<31 - 1
)

// Conn is one connection. Not safe for concurrent use.
type Conn struct {
	// Out is the pending output. The caller removes bytes as it writes them.
	Out []byte

	shared  *Shared
	handler Handler
	now     time.Duration
	dec     hpack.Decoder
	enc     hpack.Encoder
	streams map[uint32]*Stream
	last    uint32 // highest stream ID that the client opened
	closed  closedStreams

	send, recv, unacked int64 // windows of the connection
	initial             int64 // initial send window of streams

	block     []byte // the header block being read
	blockID   uint32 // its stream; 0 if there is none
	blockEnds bool   // it has END_STREAM
	blockSelf bool   // its stream depends on itself
	pieces    int    // its frame count

	begun       int // preface bytes received
	gotSettings bool
	draining    bool
	refusing    bool // accepts no new streams
	budget      abuseBudget
	headAt      int // offset in Out of the HEADERS frame being written
	headOwner   *Stream
}

// Start initializes the connection and appends the server's settings to Out.
func (c *Conn) Start(sh *Shared, h Handler, now time.Duration) {
	*c = Conn{
		Out: c.Out, shared: sh, handler: h, now: now, streams: map[uint32]*Stream{},
		send: 65535, recv: connWindow, initial: 65535, budget: abuseBudget{left: budgetMax, at: now},
	}
	c.dec.Reset(hpack.DefaultTableSize)
	c.enc.Reset()
	c.settings()
}

// Streams returns how many streams are open.
func (c *Conn) Streams() int { return len(c.streams) }

// Each calls f with every stream, in no order. f may end streams.
func (c *Conn) Each(f func(*Stream)) {
	for _, s := range c.streams {
		f(s)
	}
}

// Code is an HTTP/2 error code (RFC 9113 §7).
type Code uint32

// Codes that are used.
const (
	NoError          Code = 0
	ProtocolError    Code = 1
	InternalError    Code = 2
	FlowControl      Code = 3
	StreamClosed     Code = 5
	FrameSize        Code = 6
	Refused          Code = 7
	Cancel           Code = 8
	Compression      Code = 9
	EnhanceYourCalm  Code = 11
	HTTP11Required   Code = 13
	maxStreamID           = 1<<31 - 1
	budgetMax             = 1024
	budgetPerSec          = 512
	costOfReset           = 4
	costOfOverhead        = 1
	earnedByResponse      = 2
)

// Error is a connection error. The GOAWAY frame has been appended to Out.
type Error struct {
	Code Code
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("%s (HTTP/2 error %d)", e.Text, e.Code) }

// abuseBudget is a token bucket that limits costly client behavior: stream resets, and frames that
// need a reply but serve no request. It refills over time and with each completed response.
type abuseBudget struct {
	left int64
	at   time.Duration
}

// spend deducts cost and reports whether the budget covered it.
func (p *abuseBudget) spend(cost int64, now time.Duration) bool {
	if got := int64((now - p.at) * budgetPerSec / time.Second); got > 0 {
		p.left, p.at = min(p.left+got, budgetMax), now
	}
	p.left -= cost
	return p.left >= 0
}

func (p *abuseBudget) earn() { p.left = min(p.left+earnedByResponse, budgetMax) }

// closedStreams records the most recently closed streams and how each was closed.
type closedStreams struct {
	ids [32]uint32
	how [32]closing
	at  uint8
}

type closing uint8

const (
	unknown   closing = iota
	byClient          // the client ended or reset it and may send nothing more
	byServer          // frames still in transit are not an error
	closedMax = uint8(len(closedStreams{}.ids))
)

func (cs *closedStreams) add(id uint32, how closing) {
	cs.ids[cs.at], cs.how[cs.at] = id, how
	cs.at = (cs.at + 1) % closedMax
}

func (cs *closedStreams) of(id uint32) closing {
	for i, known := range cs.ids {
		if known == id {
			return cs.how[i]
		}
	}
	return unknown
}
