//go:build linux

package native

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

var rlimitNumbers = map[string]int{
	"CPU": unix.RLIMIT_CPU, "FSIZE": unix.RLIMIT_FSIZE, "DATA": unix.RLIMIT_DATA, "STACK": unix.RLIMIT_STACK,
	"CORE": unix.RLIMIT_CORE, "RSS": unix.RLIMIT_RSS, "NPROC": unix.RLIMIT_NPROC, "NOFILE": unix.RLIMIT_NOFILE,
	"MEMLOCK": unix.RLIMIT_MEMLOCK, "AS": unix.RLIMIT_AS, "LOCKS": unix.RLIMIT_LOCKS,
	"SIGPENDING": unix.RLIMIT_SIGPENDING, "MSGQUEUE": unix.RLIMIT_MSGQUEUE, "NICE": unix.RLIMIT_NICE,
	"RTPRIO": unix.RLIMIT_RTPRIO, "RTTIME": unix.RLIMIT_RTTIME,
}

// inherited returns this process's original rlimits, which are the defaults for containers. As a
// side effect it raises this process's hard limits as far as the kernel allows, because a process
// in a user namespace cannot raise the hard limits it inherits.
var inherited = sync.OnceValue(func() (limits []rlimit) {
	for name, number := range rlimitNumbers {
		var own unix.Rlimit
		if unix.Prlimit(0, number, nil, &own) != nil || own.Max == unix.RLIM_INFINITY {
			continue
		}
		most := uint64(unix.RLIM_INFINITY)
		if number == unix.RLIMIT_NOFILE {
			text, _ := os.ReadFile("/proc/sys/fs/nr_open")
			most, _ = strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
		}
		if most > own.Max && unix.Prlimit(0, number, &unix.Rlimit{Cur: own.Cur, Max: most}, nil) == nil {
			limits = append(limits, rlimit{name: name, resource: number, soft: own.Cur, hard: own.Max})
		}
	}
	return limits
})

// parseRlimits converts limits and caps them at this process's hard limits. The kernel would reject
// higher ones without CAP_SYS_RESOURCE.
func parseRlimits(list []specs.POSIXRlimit) ([]rlimit, error) {
	limits := slices.Clone(inherited())
	for _, l := range list {
		number, ok := rlimitNumbers[strings.TrimPrefix(strings.ToUpper(l.Type), "RLIMIT_")]
		if !ok {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "limit %q: no such limit", l.Type)
		}
		if l.Soft > l.Hard {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "limit %s: soft limit %d is above the hard limit %d", l.Type, l.Soft, l.Hard)
		}
		var own unix.Rlimit
		if err := unix.Getrlimit(number, &own); err != nil {
			return nil, err
		}
		limits = slices.DeleteFunc(limits, func(given rlimit) bool { return given.resource == number })
		limits = append(limits, rlimit{name: l.Type, resource: number, soft: min(l.Soft, own.Max), hard: min(l.Hard, own.Max)})
	}
	return limits, nil
}
