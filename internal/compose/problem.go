package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Problem is an error in a Compose file, or a feature that this version does not support.
type Problem struct {
	File   string // as the user named it; "" if there is none
	Line   int    // from 1; 0 when not known
	Path   string // "services.web.ports[0]"; "" if there is none
	Reason string // what is wrong and what to do
	Kind   error  // holdfast.ErrInvalid or holdfast.ErrUnsupported
}

func (p Problem) Error() string { return place(p.File, p.Line, p.Path) + p.Reason }

// Unwrap returns the problem's kind.
func (p Problem) Unwrap() error { return p.Kind }

// Problems lists all errors in the files of one Load, sorted by file and line. Load returns it for
// invalid input. errors.Is matches the kind of any of them.
type Problems []Problem

func (p Problems) Error() string {
	lines := make([]string, len(p))
	for i, one := range p {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

// Unwrap returns each problem.
func (p Problems) Unwrap() []error {
	errs := make([]error, len(p))
	for i, one := range p {
		errs[i] = one
	}
	return errs
}

// Note is a non-fatal remark, such as an inferred kind or a key that has no effect.
type Note struct {
	File    string `json:"file,omitempty"`
	Line    int    `json:"line,omitempty"`
	Path    string `json:"path,omitempty"`
	Message string `json:"message"`
}

func (n Note) String() string { return place(n.File, n.Line, n.Path) + n.Message }

// Problem returns n as a problem of the given kind.
func (n Note) Problem(kind error) Problem {
	return Problem{File: n.File, Line: n.Line, Path: n.Path, Reason: n.Message, Kind: kind}
}

// place formats a location, ending in ": ". It returns "" if the location is unknown.
func place(file string, line int, path string) string {
	var b strings.Builder
	if file != "" {
		b.WriteString(file)
		if line > 0 {
			fmt.Fprintf(&b, ":%d", line)
		}
		b.WriteString(": ")
	}
	if path != "" {
		b.WriteString(path + ": ")
	}
	return b.String()
}

// maxProblems limits how many problems one Load reports.
const maxProblems = 200

// limited returns the first maxProblems problems, followed by a count of the rest.
func (p Problems) limited() Problems {
	if len(p) <= maxProblems {
		return p
	}
	more := Problem{Reason: fmt.Sprintf("and %d more", len(p)-maxProblems), Kind: p[len(p)-1].Kind}
	return append(slices.Clone(p[:maxProblems]), more)
}

// sorted returns the problems in the order of file, line, path and reason, each once.
func (p Problems) sorted() Problems {
	out := slices.Clone(p)
	slices.SortFunc(out, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line),
			cmp.Compare(a.Path, b.Path), cmp.Compare(a.Reason, b.Reason))
	})
	return slices.CompactFunc(out, func(a, b Problem) bool {
		return a.File == b.File && a.Line == b.Line && a.Path == b.Path && a.Reason == b.Reason
	})
}

// SortNotes sorts the notes by file, line and path. Identical notes on several keys in one section
// of a file are collapsed into the first.
func SortNotes(notes []Note) []Note {
	slices.SortFunc(notes, func(a, b Note) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line),
			cmp.Compare(a.Path, b.Path), cmp.Compare(a.Message, b.Message))
	})
	notes = slices.Compact(notes)
	var out []Note
	first, more := map[Note]int{}, map[int]int{}
	for _, n := range notes {
		section, below, _ := strings.Cut(n.Path, ".")
		same := Note{File: n.File, Path: section, Message: n.Message}
		if i, ok := first[same]; ok && strings.ContainsAny(below, ".[") {
			more[i]++
			continue
		}
		first[same] = len(out)
		out = append(out, n)
	}
	for i, count := range more {
		out[i].Message += fmt.Sprintf(" (and %d more)", count)
	}
	return out
}

// invalid records an ErrInvalid problem. hint, if set, is text of the offending list item.
func (l *loading) invalid(at keyPath, hint, format string, args ...any) {
	l.problem(holdfast.ErrInvalid, at, hint, fmt.Sprintf(format, args...))
}

// unsupported records an ErrUnsupported problem.
func (l *loading) unsupported(at keyPath, hint, format string, args ...any) {
	l.problem(holdfast.ErrUnsupported, at, hint, fmt.Sprintf(format, args...))
}

func (l *loading) problem(kind error, at keyPath, hint, reason string) {
	l.problems = append(l.problems, l.noteAt(at, hint, reason).Problem(kind))
}

// note records a remark about path.
func (l *loading) note(at keyPath, hint, format string, args ...any) {
	l.notes = append(l.notes, l.noteAt(at, hint, fmt.Sprintf(format, args...)))
}

// noteAt returns a note with the file and line of a path.
func (l *loading) noteAt(at keyPath, hint, message string) Note {
	pos := l.files.find(at, hint)
	return Note{File: pos.file, Line: pos.line, Path: at.String(), Message: message}
}

// NoteAt returns a note that is located at a key of a service or job. key is dot-separated, and "" for the service itself.
// item, if set, is text of the list item below key that is meant.
func (p *Project) NoteAt(service, key, item, message string) Note {
	at := keyPath{"services", service}
	if _, isJob := p.loaded.project.Jobs[service]; isJob {
		at[0] = "jobs"
	}
	if key != "" {
		at = append(at, strings.Split(key, ".")...)
	}
	within := at
	if item != "" {
		within = at.at(-1)
	}
	pos := p.loaded.files.find(within, item)
	return Note{File: pos.file, Line: pos.line, Path: at.String(), Message: message}
}
