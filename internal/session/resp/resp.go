// Package resp implements the server side of the Redis serialization protocol, versions 2 and 3: a
// zero-copy command parser, and functions that append replies.
//
// The specification is https://redis.io/docs/latest/develop/reference/protocol-spec/.
//
// May import only the standard library.
package resp

import (
	"bytes"
	"errors"
	"fmt"
)

// Limits of what a client may send. A zero field has the default.
type Limits struct {
	Args   int // arguments of a command; 1 Mi
	Bulk   int // bytes of an argument; 64 MiB
	Inline int // bytes of an inline command; 64 KiB
}

// Untrusted holds the limits for unauthenticated clients.
var Untrusted = Limits{Args: 16, Bulk: 16 << 10, Inline: 4 << 10}

// WithDefaults returns l with its zero fields filled in.
func (l Limits) WithDefaults() Limits {
	if l.Args == 0 {
		l.Args = 1 << 20
	}
	if l.Bulk == 0 {
		l.Bulk = 64 << 20
	}
	if l.Inline == 0 {
		l.Inline = 64 << 10
	}
	return l
}

// Protocol errors, with Redis's messages. The connection must be closed after one, because the
// start of the next command is unknown.
var (
	ErrMultibulk = errors.New("Protocol error: invalid multibulk length")     //nolint:staticcheck // Redis's exact text
	ErrBulk      = errors.New("Protocol error: invalid bulk length")          //nolint:staticcheck // Redis's exact text
	ErrDollar    = errors.New("Protocol error: expected '$'")                 //nolint:staticcheck // Redis's exact text
	ErrInline    = errors.New("Protocol error: too big inline request")       //nolint:staticcheck // Redis's exact text
	ErrQuotes    = errors.New("Protocol error: unbalanced quotes in request") //nolint:staticcheck // Redis's exact text
)

// Parser reads commands. The zero value is ready.
type Parser struct {
	Args [][]byte // the last command; slices of the input
	need int
}

// Need returns the minimum input length for Next to succeed, after it found an incomplete command.
func (p *Parser) Need() int { return p.need }

// Next parses the command at the start of in. It returns the bytes consumed, or 0 if the command is
// incomplete. Empty commands have no Args and should be skipped.
func (p *Parser) Next(in []byte, limits *Limits) (int, error) {
	p.Args = p.Args[:0]
	p.need = len(in) + 1
	if len(in) == 0 {
		return 0, nil
	}
	if in[0] != '*' {
		return p.inline(in, limits.Inline)
	}
	count, at, ok := number(in, 1)
	switch {
	case !ok || count > limits.Args:
		return 0, ErrMultibulk
	case at == 0:
		return 0, nil
	}
	for range count { // a negative count is an empty command
		if at >= len(in) {
			return 0, nil
		}
		if in[at] != '$' {
			return 0, fmt.Errorf("%w, got '%c'", ErrDollar, in[at])
		}
		size, start, ok := number(in, at+1)
		switch {
		case !ok || size < 0 || size > limits.Bulk:
			return 0, ErrBulk
		case start == 0:
			return 0, nil
		}
		if at = start + size + 2; at > len(in) {
			p.need = at
			return 0, nil
		}
		p.Args = append(p.Args, in[start:start+size:start+size])
	}
	return at, nil
}

// number parses the decimal at in[at:] and its line ending. next is the start of the next line, or
// 0 if the line is incomplete.
func number(in []byte, at int) (n, next int, ok bool) {
	const digits = 10
	from, negative := at, false
	if at < len(in) && in[at] == '-' {
		negative = true
		at, from = at+1, from+1
	}
	for ; at < len(in); at++ {
		c := in[at] - '0'
		if c > 9 {
			break
		}
		if at-from >= digits {
			return 0, 0, false
		}
		n = n*10 + int(c)
	}
	if negative {
		n = -n
	}
	switch {
	case at == len(in):
		return 0, 0, true
	case in[at] != '\r' || at == from:
		return 0, 0, false
	case at+1 == len(in):
		return 0, 0, true
	case in[at+1] != '\n':
		return 0, 0, false
	}
	return n, at + 2, true
}

// inline parses an inline command: a line of words, which may be quoted.
func (p *Parser) inline(in []byte, limit int) (int, error) {
	end := bytes.IndexByte(in, '\n')
	if end > limit || end < 0 && len(in) > limit {
		return 0, ErrInline
	}
	if end < 0 {
		return 0, nil
	}
	line := bytes.TrimSuffix(in[:end], []byte("\r"))
	for {
		line = bytes.TrimLeft(line, " \t")
		if len(line) == 0 {
			return end + 1, nil
		}
		word, rest, ok := cutWord(line)
		if !ok {
			p.Args = p.Args[:0]
			return 0, ErrQuotes
		}
		p.Args = append(p.Args, word)
		line = rest
	}
}

// cutWord cuts the first word off line, which does not begin with a space.
func cutWord(line []byte) (word, rest []byte, ok bool) {
	quote := line[0]
	if quote != '"' && quote != '\'' {
		if i := bytes.IndexAny(line, " \t"); i >= 0 {
			return line[:i], line[i:], true
		}
		return line, nil, true
	}
	for i := 1; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && i+1 < len(line):
			i++
			word = append(word, escaped(quote, line[i])...)
		case c == quote:
			rest = line[i+1:]
			return word, rest, len(rest) == 0 || rest[0] == ' ' || rest[0] == '\t'
		default:
			word = append(word, c)
		}
	}
	return nil, nil, false
}

func escaped(quote, c byte) []byte {
	if quote == '"' {
		if i := bytes.IndexByte([]byte("nrtab"), c); i >= 0 {
			return []byte{"\n\r\t\a\b"[i]}
		}
		return []byte{c}
	}
	if c == '\'' {
		return []byte{c}
	}
	return []byte{'\\', c}
}
