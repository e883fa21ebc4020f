package server

import "github.com/holdfast/holdfast/pkg/holdfast"

// Rules returns the role that each operation requires.
func Rules() map[string]holdfast.Role {
	out := map[string]holdfast.Role{}
	for id, r := range access {
		out[id] = r.role
	}
	return out
}
