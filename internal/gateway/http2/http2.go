// Package http2 is the server's side of HTTP/2 connections (RFC 9113): frames, streams, flow control, and bounds for what
// a client may ask for. It does no I/O and knows no clock: bytes and the time go in, bytes and calls of a Handler come out.
// A request comes out as the head that it means in HTTP/1.1, so that one parser decides what any request is. In the steady
// state nothing is allocated per request.
//
// May import only its own subpackages, gateway/http1 and the standard library.
package http2

import (
	"fmt"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/http2/hpack"
)

// Preface is what a client's side of a connection begins with (RFC 9113 §3.4).
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Handler does what a Conn is asked for. Its methods may call the Conn's, but for Feed.
type Handler interface {
	// Request begins a request. head is its head as HTTP/1.1 has it, valid until Request returns: with Content-Length or
	// Transfer-Encoding when a body follows. Owner of s is the handler's to set.
	Request(s *Stream, head []byte)
	// TooLarge begins and ends a request whose head is too large.
	TooLarge(s *Stream)
	// Body is the next part of s's body, valid until Body returns. Consumed gives the client room for more. When it is the
	// last, s is Ended and End follows.
	Body(s *Stream, p []byte)
	// End ends s's request. trailers are header lines, valid until End returns.
	End(s *Stream, trailers []byte)
	// Reset tells that s is no more, and may not be used any longer.
	Reset(s *Stream)
	// Writable tells that the client takes more on s, or, when s is nil, on all streams together.
	Writable(s *Stream)
	// Acked tells that the client knows that the server is Draining.
	Acked()
}

// Limits bound a connection.
type Limits struct {
	HeadBytes int  // of a request's head
	Streams   int  // at once
	Connect   bool // WebSockets may be asked for (RFC 8441)
}

// Shared is what connections have in common that are used by one goroutine.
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
	Owner any // the handler's

	send   int64 // what the client takes
	recv   int64 // what it may send
	unsaid int64 // used of recv, and the client not told
	length int64 // of the body that is still to come, as announced; -1 unknown
	ended  bool  // the client's side
	next   *Stream
}

// Ended reports whether the client has sent all of its request.
func (s *Stream) Ended() bool { return s.ended }

const (
	maxFrame     = 16 << 10  // of payload, both ways: more is never asked for nor sent
	StreamWindow = 256 << 10 // what a client may send on a stream before it is used
	connWindow   = 1 << 20   // and on all streams
	maxWindow    = 1<<31 - 1
)

// Conn is one connection. Not safe for concurrent use.
type Conn struct {
	// Out is what is to be written. The user takes it off, and may take it in parts.
	Out []byte

	shared  *Shared
	handler Handler
	now     time.Duration
	dec     hpack.Decoder
	enc     hpack.Encoder
	streams map[uint32]*Stream
	last    uint32 // stream that the client began
	closed  closedStreams

	send, recv, unsaid int64 // windows of the connection
	initial            int64 // window of the client's streams

	block     []byte // of the header block that is being read
	blockID   uint32 // 0: none is
	blockEnds bool   // its stream ends with it
	blockSelf bool   // its stream depends on itself
	pieces    int    // of it

	begun     int // bytes of the preface that came
	settled   bool
	draining  bool
	refusing  bool // takes no new streams
	patience  patience
	headAt    int // where the HEADERS frame that is being written begins in Out
	headOwner *Stream
}

// Start begins a connection: the server's settings are in Out.
func (c *Conn) Start(sh *Shared, h Handler, now time.Duration) {
	*c = Conn{
		Out: c.Out, shared: sh, handler: h, now: now, streams: map[uint32]*Stream{},
		send: 65535, recv: connWindow, initial: 65535, patience: patience{left: patienceMax, at: now},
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

// Code is why a stream or a connection ends (RFC 9113 §7).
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
	lastStreamOfAll       = 1<<31 - 1
	patienceMax           = 1024
	patiencePerSec        = 512
	costOfReset           = 4
	costOfNoise           = 1
	earnedByResponse      = 2
)

// Error is why a connection cannot go on. Its GOAWAY is in Out.
type Error struct {
	Code Code
	Text string
}

func (e *Error) Error() string { return fmt.Sprintf("%s (HTTP/2 error %d)", e.Text, e.Code) }

// patience is how much a client may do that costs more than it is good for: what it resets, and frames that are to be
// answered and serve no request. It comes back with time, and with requests that are served to their end.
type patience struct {
	left int64
	at   time.Duration
}

// spend reports whether there was enough.
func (p *patience) spend(cost int64, now time.Duration) bool {
	if got := int64((now - p.at) * patiencePerSec / time.Second); got > 0 {
		p.left, p.at = min(p.left+got, patienceMax), now
	}
	p.left -= cost
	return p.left >= 0
}

func (p *patience) earn() { p.left = min(p.left+earnedByResponse, patienceMax) }

// closedStreams are those that were closed last, with how.
type closedStreams struct {
	ids [32]uint32
	how [32]closing
	at  uint8
}

type closing uint8

const (
	unknown   closing = iota
	byClient          // it ended its side or reset the stream: it may say nothing more
	byServer          // what is still on its way is no error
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
