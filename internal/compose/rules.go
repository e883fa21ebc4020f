package compose

import (
	"slices"

	"github.com/holdfast/holdfast/internal/validate"
)

// Helpers for messages, shared with the rules.
var (
	didYouMean = validate.DidYouMean
	orList     = validate.OrList
)

// rules returns the place below the entry at which package validate reports.
func (e *entry) rules(where ...any) validate.At { return e.rulesAt(e.at.at(where...)) }

// rulesAt returns a place at which package validate reports. A value that could not be read has been replaced, so nothing more is
// reported of it.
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
