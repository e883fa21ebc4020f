package lua

import (
	"fmt"
	"math"
	"regexp"
	"strings"
)

// format implements string.format, a subset of C's printf.
func format(c *Call) []Value {
	text, arg := c.String(0), 0
	c.Touch(len(text))
	var out strings.Builder
	for {
		plain, rest, found := strings.Cut(text, "%")
		out.WriteString(plain)
		if !found {
			return []Value{out.String()}
		}
		if strings.HasPrefix(rest, "%") {
			out.WriteByte('%')
			text = rest[1:]
			continue
		}
		n := len(flags.FindString(rest))
		if n == len(rest) || strings.IndexByte("0123456789.-+ #", rest[n]) >= 0 {
			c.Fail("invalid format (width or precision too long)")
		}
		arg++
		c.verb(&out, rest[:n], rest[n], arg)
		text = rest[n+1:]
	}
}

var flags = regexp.MustCompile(`^[-+ #0]{0,5}[0-9]{0,2}(\.[0-9]{0,2})?`)

// verbSteps is the cost in steps of formatting one argument.
const verbSteps = 100

// verb formats one argument. C's flags have the same meaning in Go.
func (c *Call) verb(out *strings.Builder, flags string, verb byte, arg int) {
	c.use(verbSteps)
	switch verb {
	case 'c':
		out.WriteByte(byte(toInt(c.Number(arg))))
	case 'd', 'i':
		fmt.Fprintf(out, "%"+flags+"d", toInt(c.Number(arg)))
	case 'u':
		fmt.Fprintf(out, "%"+flags+"d", uint64(toInt(c.Number(arg))))
	case 'o', 'x', 'X':
		fmt.Fprintf(out, "%"+flags+string(verb), uint64(toInt(c.Number(arg))))
	case 'e', 'E', 'f', 'g', 'G':
		if verb == 'g' && !strings.Contains(flags, ".") || verb == 'G' && !strings.Contains(flags, ".") {
			flags += ".6" // C's default precision; Go's is the shortest exact form
		}
		if n := c.Number(arg); math.IsInf(n, 0) || math.IsNaN(n) {
			padded(out, flags, formatNumber(n))
		} else {
			fmt.Fprintf(out, "%"+flags+string(verb), n)
		}
	case 's':
		text := c.String(arg)
		c.Touch(len(text))
		if flags == "" {
			out.WriteString(text)
			return
		}
		padded(out, flags, text)
	case 'q':
		text := c.String(arg)
		c.Touch(2 * len(text))
		out.WriteString(quoted.Replace(`"` + strings.NewReplacer(`"`, `\"`, `\`, `\\`).Replace(text) + `"`))
	default:
		c.Fail("invalid option '%%%c' to 'format'", verb)
	}
}

var quoted = strings.NewReplacer("\n", "\\\n", "\r", `\r`, "\x00", `\000`)

// padded applies width and precision in bytes. Go's fmt would count runes.
func padded(out *strings.Builder, flags, text string) {
	left := strings.HasPrefix(flags, "-")
	width, precision, cut := strings.Cut(strings.TrimLeft(flags, "-+ #0"), ".")
	if n := atoi(precision); cut && n < len(text) {
		text = text[:n]
	}
	space := strings.Repeat(" ", max(atoi(width)-len(text), 0))
	if left {
		out.WriteString(text + space)
	} else {
		out.WriteString(space + text)
	}
}

func atoi(digits string) int {
	n := 0
	for _, d := range []byte(digits) {
		n = n*10 + int(d-'0')
	}
	return n
}
