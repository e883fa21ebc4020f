package place

import (
	"cmp"
	"runtime"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const labelPrefix = "node.labels."

// Check returns an error of kind ErrInvalid if a constraint is malformed. A constraint compares
// node.id, node.hostname, node.name, node.role, node.platform.os, node.platform.arch or
// node.labels.<label> with == or !=.
func Check(constraints []string) error {
	for _, c := range constraints {
		key, _, _, ok := SplitConstraint(c)
		if !ok {
			return holdfast.Errorf(holdfast.ErrInvalid, "placement constraint %q: not of the form <key> == <value> or <key> != <value>", c)
		}
		if _, known := attribute(&holdfast.Node{}, &holdfast.NodeStatus{}, key); !known {
			return holdfast.Errorf(holdfast.ErrInvalid, "placement constraint %q: no such key %q", c, key)
		}
	}
	return nil
}

// NamesOneNode reports whether constraints allow only one node, whatever labels nodes get.
func NamesOneNode(constraints []string) bool {
	return slices.ContainsFunc(constraints, func(c string) bool {
		key, _, equal, _ := SplitConstraint(c)
		return equal && (key == "node.id" || key == "node.hostname" || key == "node.name")
	})
}

// unmet returns the first constraint that n does not meet, or "".
func unmet(n *holdfast.Node, st *holdfast.NodeStatus, constraints []string) string {
	for _, c := range constraints {
		key, value, equal, _ := SplitConstraint(c)
		if meets(n, st, key, value) != equal {
			return c
		}
	}
	return ""
}

// SplitConstraint parses "key == value" or "key != value". ok is false if it is malformed.
func SplitConstraint(constraint string) (key, value string, equal, ok bool) {
	key, value, equal = strings.Cut(constraint, "==")
	if !equal {
		if key, value, ok = strings.Cut(constraint, "!="); !ok {
			return "", "", false, false
		}
	}
	key, value = strings.TrimSpace(key), strings.TrimSpace(value)
	return key, value, equal, key != "" && value != ""
}

func meets(n *holdfast.Node, st *holdfast.NodeStatus, key, value string) bool {
	if key == "node.role" { // in Swarm's terms, every node is a worker and members are also managers
		return value == "manager" && st.Role != holdfast.RoleWorker || value == "worker"
	}
	have, _ := attribute(n, st, key)
	return have == value
}

func attribute(n *holdfast.Node, st *holdfast.NodeStatus, key string) (value string, known bool) {
	switch key {
	case "node.id":
		return n.ID, true
	case "node.hostname", "node.name":
		return n.Name, true
	case "node.role":
		return "", true
	case "node.platform.os":
		return "linux", true
	case "node.platform.arch": // older agents do not report it
		return cmp.Or(n.Arch, runtime.GOARCH), true
	}
	label, ok := strings.CutPrefix(key, labelPrefix)
	return st.Label(n, label), ok && label != ""
}
