package http2

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	oracle "golang.org/x/net/http2/hpack"

	"github.com/holdfast/holdfast/internal/gateway/http1"
)

// recorder is a Handler that records its events. It responds only if answer is set.
type recorder struct {
	conn   *Conn
	t      testing.TB
	answer bool
	log    strings.Builder
	live   map[*Stream]uint32
	bytes  map[uint32]int64
}

func (h *recorder) Request(s *Stream, head []byte) {
	fmt.Fprintf(&h.log, "%d request %q\n", s.ID, head)
	h.live[s] = s.ID
	var r http1.Request
	if ok, err := r.Parse(head, 1<<20); err == nil && (!ok || r.Size != len(head)) {
		h.t.Fatalf("the head is %d of %d bytes: %q", r.Size, len(head), head)
	}
	h.reply(s)
}

func (h *recorder) reply(s *Stream) {
	if h.answer && h.live[s] != 0 && s.Ended() {
		delete(h.live, s)
		h.conn.Respond(s, 200)
		h.conn.EndHead(true)
	}
}

func (h *recorder) TooLarge(s *Stream) {
	fmt.Fprintf(&h.log, "%d too large\n", s.ID)
	h.conn.Respond(s, 431)
	h.conn.EndHead(true)
}

func (h *recorder) Body(s *Stream, p []byte) {
	h.known(s)
	h.bytes[s.ID] += int64(len(p))
	fmt.Fprintf(&h.log, "%d body %d\n", s.ID, len(p))
	h.conn.Consumed(s, int64(len(p)))
}

func (h *recorder) End(s *Stream, trailers []byte) {
	h.known(s)
	fmt.Fprintf(&h.log, "%d end %q\n", s.ID, trailers)
	h.reply(s)
}

func (h *recorder) Reset(s *Stream) {
	h.known(s)
	fmt.Fprintf(&h.log, "%d reset\n", s.ID)
	delete(h.live, s)
}

func (h *recorder) Writable(s *Stream) {
	if s != nil {
		h.known(s)
	}
}

func (h *recorder) Acked() { h.log.WriteString("acked\n") }

func (h *recorder) known(s *Stream) {
	if h.live[s] == 0 || h.live[s] != s.ID {
		h.t.Fatalf("stream %d is told of after its end", s.ID)
	}
}

func start(t testing.TB) (*Conn, *recorder) {
	c := &Conn{}
	h := &recorder{conn: c, t: t, live: map[*Stream]uint32{}, bytes: map[uint32]int64{}}
	c.Start(NewShared(Limits{HeadBytes: 4 << 10, Streams: 8}), h, 0)
	c.Out = c.Out[:0]
	return c, h
}

func frameOf(kind frame, flags uint8, stream uint32, payload string) string {
	return string(append(appendHeader(nil, len(payload), kind, flags, stream), payload...))
}

const hello = Preface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

func block(fields ...string) string {
	var b bytes.Buffer
	e := oracle.NewEncoder(&b)
	for i := 0; i < len(fields); i += 2 {
		_ = e.WriteField(oracle.HeaderField{Name: fields[i], Value: fields[i+1]}) // into memory
	}
	return b.String()
}

var plain = []string{":method", "GET", ":scheme", "http", ":path", "/x", ":authority", "a.test"}

func TestRequestsBecomeHeads(t *testing.T) {
	with := func(more ...string) []string { return append(append([]string(nil), plain...), more...) }
	const line = "GET /x HTTP/1.1\r\nhost: a.test\r\n"
	for _, c := range []struct {
		name   string
		fields []string
		end    bool
		want   string // "": PROTOCOL_ERROR
	}{
		{"plain", plain, true, line + "\r\n"},
		{"body", plain, false, line + "transfer-encoding: chunked\r\n\r\n"},
		{"length", with("content-length", "3"), false, line + "content-length: 3\r\n\r\n"},
		{"cookies", with("cookie", "a=1", "x", "y", "cookie", "b=2"), true, line + "x: y\r\ncookie: a=1; b=2\r\n\r\n"},
		{"te", with("te", "trailers"), true, line + "\r\n"},
		{"host", []string{":method", "GET", ":scheme", "http", ":path", "/", "host", "b"}, true, "GET / HTTP/1.1\r\nhost: b\r\n\r\n"},
		{"the same host", with("host", "a.test"), true, line + "\r\n"},
		{"asterisk", []string{":method", "OPTIONS", ":scheme", "http", ":path", "*", ":authority", "a"}, true, "OPTIONS * HTTP/1.1\r\nhost: a\r\n\r\n"},
		{"connect", []string{":method", "CONNECT", ":authority", "a:1"}, false, "CONNECT a:1 HTTP/1.1\r\nhost: a:1\r\ntransfer-encoding: chunked\r\n\r\n"},
		{"another host", with("host", "b.test"), true, ""},
		{"two hosts", []string{":method", "GET", ":scheme", "http", ":path", "/", "host", "a", "host", "b"}, true, ""},
		{"length without body", with("content-length", "3"), true, ""},
		{"two lengths", with("content-length", "3", "content-length", "3"), false, ""},
		{"length with sign", with("content-length", "+3"), false, ""},
		{"coding", with("transfer-encoding", "chunked"), false, ""},
		{"connection", with("connection", "close"), true, ""},
		{"upgrade", with("upgrade", "h2c"), true, ""},
		{"te of another kind", with("te", "gzip"), true, ""},
		{"capital", with("X", "y"), true, ""},
		{"no name", with("", "y"), true, ""},
		{"colon in a name", with("x:y", "z"), true, ""},
		{"line in a name", with("x\r\ny", "z"), true, ""},
		{"line in a value", with("x", "y\r\nz: 1"), true, ""},
		{"LF in a value", with("x", "y\nz: 1"), true, ""},
		{"NUL in a value", with("x", "y\x00"), true, ""},
		{"space before a value", with("x", " y"), true, ""},
		{"space in a path", []string{":method", "GET", ":scheme", "http", ":path", "/ HTTP/1.1\r\nx: y", ":authority", "a"}, true, ""},
		{"space in a method", []string{":method", "GET /y", ":scheme", "http", ":path", "/", ":authority", "a"}, true, ""},
		{"line in an authority", []string{":method", "GET", ":scheme", "http", ":path", "/", ":authority", "a\r\nx: y"}, true, ""},
		{"line in a scheme", []string{":method", "GET", ":scheme", "http\r\nx: y", ":path", "/", ":authority", "a"}, true, ""},
		{"no path", []string{":method", "GET", ":scheme", "http", ":authority", "a"}, true, ""},
		{"empty path", []string{":method", "GET", ":scheme", "http", ":path", "", ":authority", "a"}, true, ""},
		{"whole URL for a path", []string{":method", "GET", ":scheme", "http", ":path", "http://b/", ":authority", "a"}, true, ""},
		{"no method", []string{":scheme", "http", ":path", "/", ":authority", "a"}, true, ""},
		{"two methods", append([]string{":method", "POST"}, plain...), true, ""},
		{"pseudo-header behind", with(":path", "/y"), true, ""},
		{"pseudo-header after a header", []string{":method", "GET", "x", "y", ":scheme", "http", ":path", "/", ":authority", "a"}, true, ""},
		{"unknown pseudo-header", append([]string{":x", "y"}, plain...), true, ""},
		{"connect with a path", []string{":method", "CONNECT", ":authority", "a:1", ":path", "/", ":scheme", "http"}, true, ""},
		{"protocol", append([]string{":protocol", "websocket"}, plain...), true, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn, h := start(t)
			flags := uint8(flagEndHeaders)
			if c.end {
				flags |= flagEnd
			}
			_, err := conn.Feed([]byte(hello+frameOf(frameHeaders, flags, 1, block(c.fields...))), 0)
			if err != nil {
				t.Fatal(err)
			}
			if c.want == "" {
				reset := frameOf(frameReset, 0, 1, "\x00\x00\x00\x01")
				if h.log.Len() > 0 || !strings.HasSuffix(string(conn.Out), reset) {
					t.Errorf("taken: %s, answered %q", h.log.String(), conn.Out)
				}
				return
			}
			if want := fmt.Sprintf("1 request %q\n", c.want); h.log.String() != want {
				t.Errorf("got %s, want %s", h.log.String(), want)
			}
		})
	}
}

// TestFloods sends endless abusive frames. Each kind must close the connection with the right error
// code.
func TestFloods(t *testing.T) {
	get := frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block(plain...))
	request := func(i int) string { // an odd number from 1
		f := []byte(get)
		binary.BigEndian.PutUint32(f[5:], uint32(2*i+1))
		return string(f)
	}
	stream := func(f string, id int) string {
		b := []byte(f)
		binary.BigEndian.PutUint32(b[5:], uint32(id))
		return string(b)
	}
	cancel := frameOf(frameReset, 0, 0, "\x00\x00\x00\x08")
	nothing := frameOf(frameWindow, 0, 0, "\x00\x00\x00\x00")
	for _, c := range []struct {
		name, source string
		begin        string
		each         func(i int) string
		code         Code
	}{
		{"rapid reset", "CVE-2023-44487", "", func(i int) string { return request(i) + stream(cancel, 2*i+1) }, EnhanceYourCalm},
		{"made to reset", "CVE-2025-8671", "", func(i int) string { return request(i) + stream(nothing, 2*i+1) }, EnhanceYourCalm},
		{"continuation", "CVE-2024-27316", frameOf(frameHeaders, 0, 1, "\x00\x01a\x01b"), func(int) string { return frameOf(frameContinuation, 0, 1, "\x00\x01a\x01b") }, EnhanceYourCalm},
		{"empty continuation", "CVE-2024-28182", frameOf(frameHeaders, 0, 1, ""), func(int) string { return frameOf(frameContinuation, 0, 1, "") }, EnhanceYourCalm},
		{"large continuation", "CVE-2023-45288", frameOf(frameHeaders, 0, 1, ""), func(int) string { return frameOf(frameContinuation, 0, 1, strings.Repeat("\xbe", 4000)) }, EnhanceYourCalm},
		{"ping", "CVE-2019-9512", "", func(int) string { return frameOf(framePing, 0, 0, "12345678") }, EnhanceYourCalm},
		{"settings", "CVE-2019-9515", "", func(int) string { return frameOf(frameSettings, 0, 0, "") }, EnhanceYourCalm},
		{"empty DATA", "CVE-2019-9518", frameOf(frameHeaders, flagEndHeaders, 1, block(plain...)), func(int) string { return frameOf(frameData, 0, 1, "") }, EnhanceYourCalm},
		{"unknown frames", "RFC 9113 §10.5", "", func(int) string { return frameOf(0xfe, 0, 0, "x") }, EnhanceYourCalm},
		{"too many streams", "RFC 9113 §5.1.2", "", request, EnhanceYourCalm},
		{"malformed requests", "RFC 9113 §8.1.1", "", func(i int) string {
			return stream(frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, "\x82"), 2*i+1)
		}, EnhanceYourCalm},
		{"more than the window", "RFC 9113 §5.2", frameOf(frameHeaders, flagEndHeaders, 1, block(plain...)), func(int) string {
			return frameOf(frameData, flagPadded, 3, "\xff"+strings.Repeat("x", 16000))
		}, ProtocolError},
	} {
		t.Run(c.name, func(t *testing.T) {
			conn, h := start(t)
			if _, err := conn.Feed([]byte(hello+c.begin), 0); err != nil {
				t.Fatal(err)
			}
			for i := range 10_000 {
				_, err := conn.Feed([]byte(c.each(i)), 0)
				if e, ok := errors.AsType[*Error](err); ok {
					if e.Code != c.code {
						t.Errorf("%s after %d: %v", c.source, i, err)
					}
					return
				}
				if len(conn.Out) > 1<<20 || len(h.live) > 8 {
					t.Fatalf("%d bytes to be written, %d streams", len(conn.Out), len(h.live))
				}
			}
			t.Errorf("%s: 10,000 times and still there", c.source)
		})
	}
}

// TestAbuseBudgetRefills sends, at a realistic pace, frames that would be a flood if sent at once.
func TestAbuseBudgetRefills(t *testing.T) {
	conn, h := start(t)
	h.answer = true
	if _, err := conn.Feed([]byte(hello), 0); err != nil {
		t.Fatal(err)
	}
	for i := range 20_000 {
		at := time.Duration(i) * 10 * time.Millisecond
		if _, err := conn.Feed([]byte(frameOf(framePing, 0, 0, "12345678")), at); err != nil {
			t.Fatal(i, err)
		}
		conn.Out = conn.Out[:0]
	}
}

func TestHeadsAreBounded(t *testing.T) {
	// A name and value that are in the table cost a byte each: 4,000 of them are 16 MB (a "bomb", CVE-2016-6581).
	bomb := "\x40\x01x\x7f\xa1\x1e" + strings.Repeat("y", 4000) + strings.Repeat("\xbe", 3000)
	for name, b := range map[string]string{"bomb": block(plain...) + bomb, "long value": block(append(plain[:8:8], "x", strings.Repeat("y", 5000))...)} {
		conn, h := start(t)
		if _, err := conn.Feed([]byte(hello+frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, b)), 0); err != nil {
			t.Fatal(name, err)
		}
		if h.log.String() != "1 too large\n" || cap(conn.shared.head.head) > 16<<10 {
			t.Errorf("%s: %s, %d bytes kept", name, h.log.String(), cap(conn.shared.head.head))
		}
	}
}

func TestBodyWithTrailers(t *testing.T) {
	conn, h := start(t)
	_, err := conn.Feed([]byte(hello+frameOf(frameHeaders, flagEndHeaders, 1, block(plain...))+
		frameOf(frameData, flagPadded, 1, "\x03abc\x00\x00\x00")+
		frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block("x-sum", "42"))), 0)
	want := "1 request \"GET /x HTTP/1.1\\r\\nhost: a.test\\r\\ntransfer-encoding: chunked\\r\\n\\r\\n\"\n1 body 3\n1 end \"x-sum: 42\\r\\n\"\n"
	if err != nil || h.log.String() != want {
		t.Errorf("got %s, %v; want %s", h.log.String(), err, want)
	}
	for _, name := range []string{"content-length", "transfer-encoding", "host", "content_length", ":path"} {
		conn, h := start(t)
		_, err := conn.Feed([]byte(hello+frameOf(frameHeaders, flagEndHeaders, 1, block(plain...))+
			frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block(name, "42"))), 0)
		if err != nil || !strings.HasSuffix(h.log.String(), "1 reset\n") {
			t.Errorf("trailer %s: %s, %v", name, h.log.String(), err)
		}
	}
}

func TestDrainAcceptsStreamsInTransit(t *testing.T) {
	conn, h := start(t)
	get := func(id uint32) string {
		return frameOf(frameHeaders, flagEnd|flagEndHeaders, id, block(plain...))
	}
	feed := func(s string) {
		t.Helper()
		if _, err := conn.Feed([]byte(s), 0); err != nil {
			t.Fatal(err)
		}
	}
	feed(hello)
	conn.Drain()
	feed(get(1) + frameOf(framePing, flagAck, 0, drainPing))
	conn.Refuse()
	feed(get(3))
	if got := h.log.String(); strings.Count(got, "request") != 1 || !strings.HasSuffix(got, "acked\n") || conn.Streams() != 1 {
		t.Errorf("got %s", got)
	}
}

func TestLargeHeadIsSplit(t *testing.T) {
	conn, h := start(t)
	if _, err := conn.Feed([]byte(hello+frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block(plain...))), 0); err != nil {
		t.Fatal(err)
	}
	conn.Out = conn.Out[:0]
	for s := range h.live {
		conn.Respond(s, 200)
		for i := range 100 {
			conn.Field([]byte("x"), []byte(fmt.Sprint(i, strings.Repeat("y", 500))))
		}
		conn.EndHead(true)
	}
	var all []byte
	for out := conn.Out; len(out) > 0; {
		hd := readHeader(out)
		if last := len(out) == headerSize+hd.length; hd.length > maxFrame || hd.has(flagEndHeaders) != last || (hd.kind == frameHeaders) != (len(all) == 0) {
			t.Fatalf("frame %+v, %d bytes before it", hd, len(all))
		}
		all = append(all, out[headerSize:headerSize+hd.length]...)
		out = out[headerSize+hd.length:]
	}
	fields, err := oracle.NewDecoder(4096, nil).DecodeFull(all)
	if err != nil || len(fields) != 101 {
		t.Errorf("%d fields, %v", len(fields), err)
	}
}

// FuzzFeed feeds arbitrary input in two parts. There must be no events for unknown streams, windows
// and IDs must stay valid, and no head may contain more than one request.
func FuzzFeed(f *testing.F) {
	get := frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block(plain...))
	post := frameOf(frameHeaders, flagEndHeaders, 3, block(plain...)) + frameOf(frameData, flagEnd, 3, "abc")
	f.Add([]byte(get+post), 10)
	f.Add([]byte(post+frameOf(frameReset, 0, 3, "\x00\x00\x00\x08")+frameOf(frameWindow, 0, 0, "\x00\x00\x00\x08")), 40)
	f.Add([]byte(frameOf(frameHeaders, 0, 1, block(plain...))+frameOf(frameContinuation, flagEndHeaders, 1, "")), 1)
	f.Add([]byte(frameOf(frameSettings, 0, 0, "\x00\x04\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00")+get), 1)
	f.Fuzz(func(t *testing.T, data []byte, cut int) {
		conn, h := start(t)
		h.answer = len(data)%2 == 0
		if _, err := conn.Feed([]byte(hello), 0); err != nil {
			t.Fatal(err)
		}
		cut = min(max(cut, 0), len(data))
		n, err := conn.Feed(data[:cut], 0)
		if err == nil {
			_, err = conn.Feed(data[n:], time.Second)
		}
		if _, ok := errors.AsType[*Error](err); err != nil && !ok {
			t.Fatal(err)
		}
		if conn.Streams() > 8 || conn.recv > connWindow || len(conn.block) > 8<<10 {
			t.Fatalf("%d streams, window %d, block %d", conn.Streams(), conn.recv, len(conn.block))
		}
		for id, n := range h.bytes {
			if n > int64(len(data)) {
				t.Fatalf("stream %d got %d bytes of %d", id, n, len(data))
			}
		}
	})
}

func BenchmarkRequest(b *testing.B) {
	conn, h := start(b)
	quiet := &quick{Conn: conn}
	conn.handler = quiet
	_ = h
	if _, err := conn.Feed([]byte(hello), 0); err != nil {
		b.Fatal(err)
	}
	get := []byte(frameOf(frameHeaders, flagEnd|flagEndHeaders, 1, block(plain...)))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if i == 1<<29 {
			b.Skip("out of stream numbers")
		}
		binary.BigEndian.PutUint32(get[5:], uint32(2*i+1))
		if _, err := conn.Feed(get, 0); err != nil {
			b.Fatal(err)
		}
		conn.Out = conn.Out[:0]
	}
}

// quick is a Handler that responds immediately.
type quick struct{ *Conn }

func (q *quick) Request(s *Stream, _ []byte) {
	q.Respond(s, 200)
	q.Field([]byte("content-type"), []byte("text/plain"))
	q.NumberField("content-length", 2)
	q.EndHead(false)
	q.Data(s, []byte("ok"), true)
}

func (*quick) TooLarge(*Stream)     {}
func (*quick) Body(*Stream, []byte) {}
func (*quick) End(*Stream, []byte)  {}
func (*quick) Reset(*Stream)        {}
func (*quick) Writable(*Stream)     {}
func (*quick) Acked()               {}
