package store

import (
	"maps"
	"slices"
)

// Tables returns the names of all tables.
func Tables() []string { return slices.Sorted(maps.Keys(tables)) }
