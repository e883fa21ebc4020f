// Package suggest finds the name that a user probably meant to type.
//
// May import only the standard library.
package suggest

import "slices"

// Nearest returns which of names is meant by a mistyped name: the one with the fewest edits, at most a third of the
// name's length and at least one; "" when none is that near.
func Nearest(name string, names []string) string {
	best, bestEdits := "", max(1, len(name)/3)+1
	for _, candidate := range slices.Sorted(slices.Values(names)) {
		if e := Edits(name, candidate); e < bestEdits {
			best, bestEdits = candidate, e
		}
	}
	return best
}

// Edits is the Levenshtein distance, with the exchange of two neighbours as one edit.
func Edits(a, b string) int {
	prev2, prev, cur := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range prev {
		prev[j] = j
	}
	for i := 1; i <= len(a); i++ {
		cur[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			cur[j] = min(prev[j]+1, cur[j-1]+1, prev[j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				cur[j] = min(cur[j], prev2[j-2]+1)
			}
		}
		prev2, prev, cur = prev, cur, prev2
	}
	return prev[len(b)]
}
