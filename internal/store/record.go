package store

import (
	"strings"
)

// decoders are empty tables, used only for their types.
var decoders = newState().kinds

// Record decodes a write that comes from a less trusted process. It returns the noun that op puts, or nil for a deletion. It reports
// false when the key is in no table, the value does not decode or belongs under another key, or anything but an office is
// attached to a lease, whose expiry would delete it.
func (op Op) Record() (noun any, ok bool) {
	table := TableOf(op.Key)
	key, inTable := strings.CutPrefix(op.Key, root+table+"/")
	k, known := decoders[table]
	if !known || !inTable || op.Lease != 0 && table != leaderKind {
		return nil, false
	}
	if op.Value == nil {
		return nil, true
	}
	noun, err := k.decode(key, op.Value)
	return noun, err == nil
}

// DrainOf reports whether op's key is that of a drain confirmation of node's gateway.
func (op Op) DrainOf(node string) bool {
	key, isDrain := strings.CutPrefix(op.Key, root+drainKind+"/")
	_, by, _ := strings.Cut(key, "/")
	return isDrain && by == node
}
