package output

import (
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// IsTerminal reports whether s is a terminal.
func IsTerminal(s any) bool {
	f, ok := s.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// TerminalSize returns the size of the terminal that stdout is, or 0, 0.
func TerminalSize(stdout io.Writer) (rows, cols uint16) {
	f, ok := stdout.(*os.File)
	if !ok {
		return 0, 0
	}
	w, h, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 0, 0
	}
	return uint16(h), uint16(w)
}

// Redraw prints lines to a terminal over the ones that it printed before.
type Redraw struct {
	W     io.Writer
	drawn int
}

// Draw replaces the previous lines. It cuts off what does not fit on the terminal.
func (r *Redraw) Draw(lines []string) error {
	var b strings.Builder
	if r.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", r.drawn)
	}
	rows, cols := TerminalSize(r.W)
	if rows > 1 && len(lines) > int(rows)-1 {
		lines = lines[:rows-1]
	}
	for _, line := range lines {
		if cols > 0 {
			line = clip(line, int(cols))
		}
		b.WriteString("\r" + line + "\x1b[K\n")
	}
	b.WriteString("\x1b[J")
	r.drawn = len(lines)
	_, err := fmt.Fprint(r.W, b.String())
	return err
}
