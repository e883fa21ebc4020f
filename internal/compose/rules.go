package compose

import (
	"slices"

	"github.com/holdfast/holdfast/internal/validate"
)

// Message helpers shared with package validate.
var (
	didYouMean = validate.DidYouMean
	orList     = validate.OrList
)

// rules returns a validate.At for a location relative to the entry.
func (e *entry) rules(where ...any) validate.At { return e.rulesAt(e.at.at(where...)) }

// rulesAt returns a validate.At for base. It suppresses problems at paths that already have one,
// since their values are placeholders.
func (l *loading) rulesAt(base keyPath) validate.At {
	known := l.problems
	return validate.At{Report: func(p validate.Problem) {
		where := base.at(p.Path...)
		text := where.String()
		if !l.cut(where) && !slices.ContainsFunc(known, func(k Problem) bool { return k.Path == text }) {
			l.problem(p.Kind, where, p.Item, p.Reason)
		}
	}}
}
