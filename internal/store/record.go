package store

import (
	"strings"
)

// Record decodes a write from a less trusted process. It returns the record that op puts, or nil
// for a deletion. It reports false if the key is in no table, or the value does not decode or
// belongs under another key. It also reports false for a lease on anything but a leader record,
// because expiry would delete the record.
func (op Op) Record() (record any, ok bool) {
	table := TableOf(op.Key)
	key, inTable := strings.CutPrefix(op.Key, root+table+"/")
	k, known := tables[table]
	if !known || !inTable || op.Lease != 0 && table != leaderKind {
		return nil, false
	}
	if op.Value == nil {
		return nil, true
	}
	record, err := k.decode(key, op.Value)
	return record, err == nil
}

// ReportOf reports whether op's key is a drain confirmation or the occupancy of node's gateway.
func (op Op) ReportOf(node string) bool {
	key, isDrain := strings.CutPrefix(op.Key, root+drainKind+"/")
	_, by, _ := strings.Cut(key, "/")
	return isDrain && by == node || op.Key == root+occupancyKind+"/"+node
}
