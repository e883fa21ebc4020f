package agent

import (
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// capabilities returns the capabilities that s grants, in the order of allCapabilities.
func capabilities(s holdfast.Security) ([]string, error) {
	if s.Privileged {
		return slices.Clone(allCapabilities), nil
	}
	base := container.DefaultCapabilities
	switch { // as in Docker, ALL sets the base to which the other names apply
	case slices.ContainsFunc(s.CapAdd, isAll):
		base = allCapabilities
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
	for _, c := range allCapabilities {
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
		if !slices.Contains(allCapabilities, name) {
			return holdfast.Errorf(holdfast.ErrInvalid, "unknown capability %s; see capabilities(7)", name)
		}
		set[name] = keep
	}
	return nil
}

// allCapabilities is ordered by capability number.
var allCapabilities = []string{
	"CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_DAC_READ_SEARCH", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_SETGID",
	"CAP_SETUID", "CAP_SETPCAP", "CAP_LINUX_IMMUTABLE", "CAP_NET_BIND_SERVICE", "CAP_NET_BROADCAST", "CAP_NET_ADMIN",
	"CAP_NET_RAW", "CAP_IPC_LOCK", "CAP_IPC_OWNER", "CAP_SYS_MODULE", "CAP_SYS_RAWIO", "CAP_SYS_CHROOT",
	"CAP_SYS_PTRACE", "CAP_SYS_PACCT", "CAP_SYS_ADMIN", "CAP_SYS_BOOT", "CAP_SYS_NICE", "CAP_SYS_RESOURCE",
	"CAP_SYS_TIME", "CAP_SYS_TTY_CONFIG", "CAP_MKNOD", "CAP_LEASE", "CAP_AUDIT_WRITE", "CAP_AUDIT_CONTROL",
	"CAP_SETFCAP", "CAP_MAC_OVERRIDE", "CAP_MAC_ADMIN", "CAP_SYSLOG", "CAP_WAKE_ALARM", "CAP_BLOCK_SUSPEND",
	"CAP_AUDIT_READ", "CAP_PERFMON", "CAP_BPF", "CAP_CHECKPOINT_RESTORE",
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
