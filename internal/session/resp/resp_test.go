package resp

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestNext(t *testing.T) {
	limits := Limits{Args: 4, Bulk: 8, Inline: 40}
	for _, c := range []struct {
		in   string
		args []string
		rest string
		err  error
	}{
		{in: "*2\r\n$3\r\nGET\r\n$1\r\na\r\nmore", args: []string{"GET", "a"}, rest: "more"},
		{in: "*1\r\n$0\r\n\r\n", args: []string{""}},
		{in: "*0\r\n"},
		{in: "*-1\r\n"},
		{in: "PING\r\n", args: []string{"PING"}},
		{in: "  set \"a b\" 'c\\'d' \"\\n\"\n", args: []string{"set", "a b", "c'd", "\n"}},
		{in: "\r\nx", rest: "x"},
		{in: "get \"a\r\n", err: ErrQuotes},
		{in: "get \"a\"b\r\n", err: ErrQuotes},
		{in: "*5\r\n", err: ErrMultibulk},
		{in: "*x\r\n", err: ErrMultibulk},
		{in: "*99999999999\r\n", err: ErrMultibulk},
		{in: "*1\r\n:1\r\n", err: ErrDollar},
		{in: "*1\r\n$9\r\n", err: ErrBulk},
		{in: "*1\r\n$-1\r\n", err: ErrBulk},
		{in: strings.Repeat("x", 41), err: ErrInline},
	} {
		t.Run(fmt.Sprintf("%.20q", c.in), func(t *testing.T) {
			var p Parser
			n, err := p.Next([]byte(c.in), &limits)
			if !errors.Is(err, c.err) {
				t.Fatalf("error %v, want %v", err, c.err)
			}
			if err != nil {
				return
			}
			if rest := c.in[n:]; rest != c.rest {
				t.Errorf("left %q, want %q", rest, c.rest)
			}
			if got := fmt.Sprintf("%q", p.Args); got != fmt.Sprintf("%q", c.args) {
				t.Errorf("args %s, want %q", got, c.args)
			}
		})
	}
}

// A command parses the same when it arrives in pieces, and Need never exceeds its length.
func TestPartialInput(t *testing.T) {
	whole := []byte("*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$12\r\nhello\r\nworld\r\n")
	limits := Limits{}.WithDefaults()
	var p Parser
	for i := range whole {
		n, err := p.Next(whole[:i], &limits)
		if n != 0 || err != nil {
			t.Fatalf("the first %d bytes: %d, %v", i, n, err)
		}
		if p.Need() <= i || p.Need() > len(whole) {
			t.Fatalf("the first %d bytes: need %d of %d", i, p.Need(), len(whole))
		}
	}
	if n, err := p.Next(whole, &limits); n != len(whole) || err != nil || len(p.Args) != 3 {
		t.Fatalf("all: %d, %v, %q", n, err, p.Args)
	}
}

func TestDoubles(t *testing.T) {
	for f, want := range map[float64]string{
		1: "1", 1.5: "1.5", -2: "-2", 0.1: "0.10000000000000001", 1e20: "1e+20", 3.0e10: "30000000000",
	} {
		if got := string(FormatDouble(nil, f)); got != want {
			t.Errorf("%v is written %s, want %s", f, got, want)
		}
	}
}

func TestErrorsAreOneLine(t *testing.T) {
	if got := string(AppendError(nil, "ERR a\r\nb")); got != "-ERR a  b\r\n" {
		t.Errorf("%q", got)
	}
}

// The parser never panics or consumes more than its input, and the consumed bytes parse the same
// again.
func FuzzNext(f *testing.F) {
	f.Add([]byte("*2\r\n$3\r\nGET\r\n$1\r\na\r\n"))
	f.Add([]byte("set \"a\\x\" 'b'\r\n"))
	f.Add([]byte("*3\r\n$-1\r\n"))
	f.Fuzz(func(t *testing.T, in []byte) {
		limits := Limits{Args: 64, Bulk: 1 << 10, Inline: 1 << 10}
		var p, again Parser
		n, err := p.Next(in, &limits)
		if err != nil {
			return
		}
		if n > len(in) {
			t.Fatalf("took %d of %d bytes", n, len(in))
		}
		if n == 0 {
			if p.Need() <= len(in) {
				t.Fatalf("needs %d, has %d", p.Need(), len(in))
			}
			return
		}
		m, err := again.Next(in[:n], &limits)
		if m != n || err != nil || len(again.Args) != len(p.Args) {
			t.Fatalf("a second time: %d, %v, %q", m, err, again.Args)
		}
		out := AppendArray(nil, len(p.Args))
		for _, a := range p.Args {
			out = AppendBulk(out, a)
		}
		if len(p.Args) == 0 {
			return
		}
		if _, err := again.Next(out, &limits); err != nil {
			t.Fatal(err)
		}
		for i, a := range p.Args {
			if !bytes.Equal(a, again.Args[i]) {
				t.Fatalf("argument %d: %q, then %q", i, a, again.Args[i])
			}
		}
	})
}
