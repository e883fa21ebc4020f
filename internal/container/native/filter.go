//go:build linux

package native

import (
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/seccomp"
)

// compileFilter compiles profile to BPF. Package seccomp caches the result.
func compileFilter(profile *specs.LinuxSeccomp) ([]unix.SockFilter, uint, error) {
	return seccomp.Compile(profile)
}
