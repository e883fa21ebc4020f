package output

import (
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// Table prints rows in aligned columns. The last column is not padded. Cells may contain colour
// codes.
type Table struct {
	Rows [][]string
}

// NewTable returns a table with the given column headings.
func NewTable(head ...string) *Table { return &Table{Rows: [][]string{head}} }

// AddRow appends a row. An empty cell is shown as "-".
func (t *Table) AddRow(cells ...string) {
	for i, c := range cells {
		if c == "" {
			cells[i] = "-"
		}
	}
	t.Rows = append(t.Rows, cells)
}

// OmitEmpty removes the column with the given heading if no row has a value in it.
func (t *Table) OmitEmpty(heading string) *Table {
	return t.omitUnless(heading, func(cell, _ string) bool { return cell != "-" })
}

// OmitUniform removes the column with the given heading if all rows have the same value in it.
func (t *Table) OmitUniform(heading string) *Table {
	return t.omitUnless(heading, func(cell, first string) bool { return cell != first })
}

// omitUnless removes a column unless needed accepts one of its cells. first is the cell of the first row.
func (t *Table) omitUnless(heading string, needed func(cell, first string) bool) *Table {
	column := slices.Index(t.Rows[0], heading)
	if !slices.ContainsFunc(t.Rows[1:], func(row []string) bool { return needed(row[column], t.Rows[1][column]) }) {
		for i, row := range t.Rows {
			t.Rows[i] = slices.Delete(row, column, column+1)
		}
	}
	return t
}

// Write prints the table to w.
func (t *Table) Write(w io.Writer) error {
	_, err := io.WriteString(w, strings.Join(t.Lines(), "\n")+"\n")
	return err
}

// Lines returns the aligned rows, without newlines.
func (t *Table) Lines() []string {
	widths := map[int]int{}
	for _, row := range t.Rows {
		for i, c := range row {
			widths[i] = max(widths[i], displayWidth(c))
		}
	}
	var out []string
	for _, row := range t.Rows {
		var b strings.Builder
		for i, c := range row {
			b.WriteString(c)
			if i < len(row)-1 {
				b.WriteString(strings.Repeat(" ", widths[i]-displayWidth(c)+3))
			}
		}
		out = append(out, strings.TrimRight(b.String(), " "))
	}
	return out
}

// displayWidth counts the visible characters in s, ignoring colour codes.
func displayWidth(s string) int {
	n := 0
	for s != "" {
		if skip := escapeLen(s); skip > 0 {
			s = s[skip:]
			continue
		}
		_, size := utf8.DecodeRuneInString(s)
		s = s[size:]
		n++
	}
	return n
}

// escapeLen is the length of the colour sequence that s starts with, or 0.
func escapeLen(s string) int {
	if !strings.HasPrefix(s, "\x1b[") {
		return 0
	}
	if end := strings.IndexByte(s, 'm'); end > 0 {
		return end + 1
	}
	return 0
}

// clip truncates s to width visible characters and resets its colours.
func clip(s string, width int) string {
	if displayWidth(s) <= width {
		return s
	}
	var b strings.Builder
	for n := 0; n < width-1; {
		if skip := escapeLen(s); skip > 0 {
			b.WriteString(s[:skip])
			s = s[skip:]
			continue
		}
		r, size := utf8.DecodeRuneInString(s)
		b.WriteRune(r)
		s = s[size:]
		n++
	}
	out := b.String() + "…"
	if strings.Contains(out, "\x1b[") {
		out += "\x1b[0m"
	}
	return out
}
