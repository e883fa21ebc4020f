//go:build linux

package native

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const allCaps = 1<<41 - 1

// capSets are a process's capability sets as bit masks.
type capSets struct{ bounding, effective, permitted, inheritable, ambient uint64 }

// parseCaps converts c to bit masks. It drops capabilities that are not available, and those that
// the kernel would reject, such as an effective capability that is not permitted.
func parseCaps(c *specs.LinuxCapabilities, available uint64) (sets capSets, err error) {
	if c == nil {
		return capSets{}, nil
	}
	for _, s := range []struct {
		names []string
		mask  *uint64
	}{
		{c.Bounding, &sets.bounding},
		{c.Effective, &sets.effective},
		{c.Permitted, &sets.permitted},
		{c.Inheritable, &sets.inheritable},
		{c.Ambient, &sets.ambient},
	} {
		if *s.mask, err = capMask(s.names); err != nil {
			return capSets{}, err
		}
		*s.mask &= available
	}
	sets.effective &= sets.permitted
	sets.ambient &= sets.permitted & sets.inheritable
	return sets, nil
}

func capMask(names []string) (mask uint64, err error) {
	for _, name := range names {
		bit := slices.Index(container.AllCapabilities, "CAP_"+strings.TrimPrefix(strings.ToUpper(name), "CAP_"))
		if bit < 0 {
			return 0, holdfast.Errorf(holdfast.ErrInvalid, "capability %q: no such capability", name)
		}
		mask |= 1 << bit
	}
	return mask, nil
}

// dropBounding permanently drops all capabilities outside sets.bounding.
func (p *program) dropBounding(sets capSets, lastCap int) {
	for bit := range lastCap + 1 {
		if sets.bounding&(1<<bit) == 0 {
			p.do("drop capability", unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, bit)
		}
	}
}

// setCaps sets the remaining capability sets. It must follow every step that needs a capability.
func (p *program) setCaps(sets capSets) {
	const version3 = 0x20080522
	half := func(mask uint64, high bool) uint32 {
		if high {
			return uint32(mask >> 32)
		}
		return uint32(mask)
	}
	var header, data []byte
	header = appendUint32(header, version3, 0)
	for _, high := range []bool{false, true} {
		data = appendUint32(data, half(sets.effective, high), half(sets.permitted, high), half(sets.inheritable, high))
	}
	p.do("set capabilities", unix.SYS_CAPSET, p.bytes(header), p.bytes(data))
	p.do("clear ambient capabilities", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0).Flags = initproc.IgnoreError
	for bit := range container.AllCapabilities {
		if sets.ambient&(1<<bit) != 0 {
			p.do("raise ambient capability", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, bit, 0, 0)
		}
	}
}

// lastCap is the highest capability that the kernel knows.
func lastCap() (int, error) {
	text, err := os.ReadFile("/proc/sys/kernel/cap_last_cap")
	if err != nil {
		return 0, fmt.Errorf("read last capability: %w", err)
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 0, fmt.Errorf("read last capability: %w", err)
	}
	return n, nil
}
