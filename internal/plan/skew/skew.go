// Package skew decides which versions may run in one cluster: those at most one minor release
// apart.
package skew

import (
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Check returns ErrInvalid unless the two versions are Near.
func Check(theirs, ours string) error {
	if Near(theirs, ours) {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "this node runs version %s, the cluster %s: they may be at most one minor release apart; install a closer version", theirs, ours)
}

// Near reports whether two versions are at most one minor release apart. A version without a number
// is near every other.
func Near(theirs, ours string) bool {
	a, okA := minor(theirs)
	b, okB := minor(ours)
	return !okA || !okB || a[0] == b[0] && a[1]-b[1] <= 1 && b[1]-a[1] <= 1
}

// TooFar returns a live node, other than except, whose version is not Near version, or nil.
func TooFar(version string, snap *store.Snapshot, except string) *holdfast.Node {
	for id, n := range snap.Nodes.All("") {
		if id != except && !snap.NodeStatus(id).Dead() && !snap.Removed(id) && !Near(version, n.Version) {
			return n
		}
	}
	return nil
}

func minor(version string) (parts [2]int, ok bool) {
	n, err := fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d", &parts[0], &parts[1])
	return parts, err == nil && n == 2
}
