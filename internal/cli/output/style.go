package output

import (
	"hash/fnv"
	"strconv"
)

// Style colours text when it is on.
type Style struct{ On bool }

func (s Style) paint(code, text string) string {
	if !s.On || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// Red marks a failure.
func (s Style) Red(text string) string { return s.paint("31", text) }

// Green marks a success.
func (s Style) Green(text string) string { return s.paint("32", text) }

// Yellow marks a warning, or work in progress.
func (s Style) Yellow(text string) string { return s.paint("33", text) }

// Bold marks a heading.
func (s Style) Bold(text string) string { return s.paint("1", text) }

// Dim marks a detail.
func (s Style) Dim(text string) string { return s.paint("2", text) }

// palette holds the colours for names. All are readable on dark and light backgrounds.
var palette = []int{36, 32, 33, 35, 34, 96, 92, 93, 95, 94}

// ByName colours text with a stable colour derived from name.
func (s Style) ByName(name, text string) string {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name))
	return s.paint(strconv.Itoa(palette[h.Sum32()%uint32(len(palette))]), text)
}
