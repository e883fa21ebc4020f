package server

import (
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/sys/suggest"
)

// notFound is the error for a name that none of names is, with the nearest of them, or a few, as a hint.
func notFound(noun, name string, names []string) error {
	return holdfast.Errorf(holdfast.ErrNotFound, "no %s %q%s", noun, name, hint(name, names))
}

// hint is what to add to an error about a name that is not one of names.
func hint(name string, names []string) string {
	if near := suggest.Nearest(name, names); near != "" {
		return ": did you mean " + near + "?"
	}
	const most = 8
	switch {
	case len(names) == 0:
		return ""
	case len(names) > most:
		return ""
	}
	names = slices.Sorted(slices.Values(names))
	return ": there is " + strings.Join(names, ", ")
}
