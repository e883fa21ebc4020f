package proxyproto

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"strings"
	"testing"
)

func at(text string) netip.AddrPort { return netip.MustParseAddrPort(text) }

func TestAppendedHeadersAreRead(t *testing.T) {
	for _, tt := range []struct{ from, to, readFrom, readTo string }{
		{"192.0.2.1:4711", "198.51.100.2:443", "192.0.2.1:4711", "198.51.100.2:443"},
		{"[2001:db8::1]:1", "[2001:db8::2]:65535", "[2001:db8::1]:1", "[2001:db8::2]:65535"},
		{"[::ffff:192.0.2.1]:5", "198.51.100.2:6", "192.0.2.1:5", "198.51.100.2:6"},
		{"192.0.2.1:5", "[2001:db8::2]:6", "192.0.2.1:5", "[2001:db8::2]:6"},
	} {
		for _, v := range []Version{V1, V2} {
			header := Append(nil, v, at(tt.from), at(tt.to))
			want := Header{at(tt.readFrom), at(tt.readTo)}
			if h, n, err := Parse(append(header, "GET /"...)); err != nil || n != len(header) || h != want {
				t.Errorf("%s %s: read %v, %d of %d, %v from %q", v, tt.from, h, n, len(header), err, header)
			}
			for i := range header {
				if _, n, err := Parse(header[:i]); n != 0 || err != nil {
					t.Fatalf("%s: %d, %v of the first %d bytes", v, n, err, i)
				}
			}
		}
	}
}

func TestAppendWritesWhatTheSpecSays(t *testing.T) {
	from, to := at("192.0.2.1:256"), at("198.51.100.2:443")
	if got := string(Append(nil, V1, from, to)); got != "PROXY TCP4 192.0.2.1 198.51.100.2 256 443\r\n" {
		t.Errorf("version 1: %q", got)
	}
	want := "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\x00\x02\x01\xc6\x33\x64\x02\x01\x00\x01\xbb"
	if got := string(Append(nil, V2, from, to)); got != want {
		t.Errorf("version 2: %q", got)
	}
	if got := string(Append([]byte("x"), V1, netip.AddrPort{}, to)); got != "xPROXY UNKNOWN\r\n" {
		t.Errorf("unknown, version 1: %q", got)
	}
	if got := string(Append(nil, V2, netip.AddrPort{}, to)); got != signature+"\x20\x00\x00\x00" {
		t.Errorf("unknown, version 2: %q", got)
	}
	if got := Append(nil, None, from, to); got != nil {
		t.Errorf("none: %q", got)
	}
}

// withExtras returns a version 2 header with extras after the addresses.
func withExtras(extras string) []byte {
	h := append(Append(nil, V2, at("192.0.2.1:1"), at("192.0.2.2:2")), extras...)
	binary.BigEndian.PutUint16(h[fixed-2:], uint16(len(h)-fixed))
	return h
}

func TestChecksum(t *testing.T) {
	h := withExtras("\x04\x00\x01x\x03\x00\x04\x00\x00\x00\x00\x04\x00\x00")
	place := bytes.Index(h, []byte("\x03\x00\x04")) + 3
	binary.BigEndian.PutUint32(h[place:], checksum(h, place))
	if _, n, err := Parse(h); n != len(h) || err != nil {
		t.Errorf("right: %d, %v", n, err)
	}
	h[place]++
	if _, _, err := Parse(h); !errors.Is(err, ErrMalformed) {
		t.Errorf("wrong: %v", err)
	}
}

func TestParse(t *testing.T) {
	for name, tt := range map[string]struct {
		data string
		n    int // -1: none is read
		err  error
	}{
		"HTTP":                 {"GET / HTTP/1.1\r\n", -1, ErrNone},
		"TLS":                  {"\x16\x03\x01", -1, ErrNone},
		"nearly text":          {"PROXX", -1, ErrNone},
		"nearly binary":        {"\r\n\r\nx", -1, ErrNone},
		"unknown":              {"PROXY UNKNOWN\r\nx", 15, nil},
		"unknown with more":    {"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", 35, nil},
		"other words":          {"PROXY UDP4 1.1.1.1 2.2.2.2 1 2\r\n", -1, ErrMalformed},
		"two spaces":           {"PROXY TCP4  1.1.1.1 2.2.2.2 1 2\r\n", -1, ErrMalformed},
		"bare line feed":       {"PROXY TCP4 1.1.1.1 2.2.2.2 1 2\n", -1, ErrMalformed},
		"nothing but the word": {"PROXY \r\n", -1, ErrMalformed},
		"line feed at once":    {"PROXY \n", -1, ErrMalformed},
		"family of address":    {"PROXY TCP4 ::1 ::2 1 2\r\n", -1, ErrMalformed},
		"port too big":         {"PROXY TCP4 1.1.1.1 2.2.2.2 1 65536\r\n", -1, ErrMalformed},
		"leading zero":         {"PROXY TCP4 1.1.1.1 2.2.2.2 01 2\r\n", -1, ErrMalformed},
		"sign":                 {"PROXY TCP4 1.1.1.1 2.2.2.2 +1 2\r\n", -1, ErrMalformed},
		"zone":                 {"PROXY TCP6 fe80::1%eth0 ::2 1 2\r\n", -1, ErrMalformed},
		"too long":             {"PROXY UNKNOWN " + strings.Repeat("x", maxLine), -1, ErrMalformed},
		"too long, with end":   {"PROXY UNKNOWN " + strings.Repeat("x", maxLine) + "\r\n", -1, ErrMalformed},
		"local":                {signature + "\x20\x00\x00\x03abcGET", fixed + 3, nil},
		"unix sockets":         {signature + "\x21\x31\x00\x02ab", fixed + 2, nil},
		"version 3":            {signature + "\x31\x11\x00\x00", -1, ErrMalformed},
		"unknown command":      {signature + "\x22\x11\x00\x00", -1, ErrMalformed},
		"addresses cut":        {signature + "\x21\x11\x00\x04abcd", -1, ErrMalformed},
		"too much":             {signature + "\x20\x00\xff\xff", -1, ErrMalformed},
		"extra":                {string(withExtras("\x04\x00\x02ab")), fixed + sizeTCP4 + 5, nil},
		"extra cut":            {string(withExtras("\x04\x00\x03ab")), -1, ErrMalformed},
		"extra's head cut":     {string(withExtras("\x04\x00")), -1, ErrMalformed},
		"checksum's length":    {string(withExtras("\x03\x00\x01a")), -1, ErrMalformed},
	} {
		_, n, err := Parse([]byte(tt.data))
		if !errors.Is(err, tt.err) || n != max(tt.n, 0) {
			t.Errorf("%s: %d, %v, want %d, %v", name, n, err, tt.n, tt.err)
		}
	}
}

// FuzzParse checks that no prefix of a header parses differently and that parsed headers
// round-trip.
func FuzzParse(f *testing.F) {
	f.Add([]byte("PROXY TCP4 192.0.2.1 198.51.100.2 256 443\r\nGET"))
	f.Add([]byte("PROXY UNKNOWN\r\n"))
	f.Add(Append(nil, V2, at("[2001:db8::1]:1"), at("[2001:db8::2]:2")))
	f.Add(withExtras("\x03\x00\x04abcd"))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, n, err := Parse(data)
		if n < 0 || n > len(data) || n > MaxSize || err != nil && (n != 0 || h != Header{}) {
			t.Fatalf("%v, %d, %v", h, n, err)
		}
		if n == 0 {
			return
		}
		for i := range n {
			if _, m, err := Parse(data[:i]); m != 0 || err != nil {
				t.Fatalf("%d, %v of the first %d of %d", m, err, i, n)
			}
		}
		for _, v := range []Version{V1, V2} {
			again, m, err := Parse(Append(nil, v, h.From, h.To))
			if m == 0 || err != nil || again != h {
				t.Fatalf("%v is %v, %v after %s", h, again, err, v)
			}
		}
	})
}
