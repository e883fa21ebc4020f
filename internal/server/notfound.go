package server

import (
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/sys/suggest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// notFound returns ErrNotFound for name, with a suggestion from names.
func notFound(noun, name string, names []string) error {
	return holdfast.Errorf(holdfast.ErrNotFound, "no %s %q%s", noun, name, hint(name, names))
}

// hint returns an error suffix that suggests the closest of names, or lists them if there are few.
func hint(name string, names []string) string {
	if near := suggest.Nearest(name, names); near != "" {
		return ": did you mean " + near + "?"
	}
	const most = 8
	if len(names) == 0 || len(names) > most {
		return ""
	}
	names = slices.Sorted(slices.Values(names))
	return ": available: " + strings.Join(names, ", ")
}
