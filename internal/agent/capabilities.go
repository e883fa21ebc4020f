package agent

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// capabilities returns the capabilities that s grants, in the order of container.AllCapabilities.
func capabilities(s holdfast.Security) ([]string, error) {
	if s.Privileged {
		return slices.Clone(container.AllCapabilities), nil
	}
	base := container.DefaultCapabilities
	switch { // as in Docker, ALL sets the base to which the other names apply
	case slices.ContainsFunc(s.CapAdd, isAll):
		base = container.AllCapabilities
	case slices.ContainsFunc(s.CapDrop, isAll):
		base = nil
	}
	set := map[string]bool{}
	for _, c := range base {
		set[c] = true
	}
	if err := change(set, s.CapDrop, false); err != nil {
		return nil, fmt.Errorf("cap_drop: %w", err)
	}
	if err := change(set, s.CapAdd, true); err != nil {
		return nil, fmt.Errorf("cap_add: %w", err)
	}
	kept := []string{}
	for _, c := range container.AllCapabilities {
		if set[c] {
			kept = append(kept, c)
		}
	}
	return kept, nil
}

func isAll(name string) bool { return strings.EqualFold(name, "ALL") }

func change(set map[string]bool, names []string, keep bool) error {
	for _, name := range names {
		if isAll(name) {
			continue
		}
		name = strings.ToUpper(name)
		if !strings.HasPrefix(name, "CAP_") {
			name = "CAP_" + name
		}
		if !slices.Contains(container.AllCapabilities, name) {
			return holdfast.Errorf(holdfast.ErrInvalid, "unknown capability %s; see capabilities(7)", name)
		}
		set[name] = keep
	}
	return nil
}

// nodeCapability returns one of caps that works only in the host's user namespace, or "". It
// ignores CAP_MKNOD, which containers have by default.
func nodeCapability(caps []string) string {
	for _, c := range caps {
		switch c {
		case "CAP_LINUX_IMMUTABLE", "CAP_IPC_LOCK", "CAP_SYS_MODULE", "CAP_SYS_RAWIO", "CAP_SYS_PACCT", "CAP_SYS_NICE", "CAP_SYS_RESOURCE",
			"CAP_SYS_TIME", "CAP_SYS_TTY_CONFIG", "CAP_LEASE", "CAP_SYSLOG", "CAP_WAKE_ALARM", "CAP_BLOCK_SUSPEND", "CAP_PERFMON", "CAP_BPF":
			return c
		}
	}
	return ""
}
