//go:build linux

package oci

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/seccomp"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func invalid(format string, args ...any) error {
	return holdfast.Errorf(holdfast.ErrInvalid, format, args...)
}

// check rejects settings outside the container.Spec contract, and invalid ones that runc or crun
// would accept.
func check(spec container.Spec) error {
	c := spec.OCI
	if spec.ID == "" || spec.ID != path.Base(spec.ID) || strings.HasPrefix(spec.ID, ".") {
		return invalid("container ID %q", spec.ID)
	}
	if err := container.CheckOCI(c); err != nil {
		return fmt.Errorf("container %s: %w", spec.ID, err)
	}
	if err := container.CheckProcess(c.Process); err != nil {
		return fmt.Errorf("container %s: %w", spec.ID, err)
	}
	if c.Domainname != "" {
		return holdfast.Errorf(holdfast.ErrUnsupported, "container %s: domainname is not supported", spec.ID)
	}
	if profile := c.Process.ApparmorProfile; profile != "" {
		if err := new(apparmor.Node).Check(profile); err != nil { // crun ignores it where AppArmor is off
			return fmt.Errorf("container %s: %w", spec.ID, err)
		}
	}
	if err := checkMounts(c.Mounts); err != nil {
		return err
	}
	if !hasTmpfsDev(c.Mounts) {
		return holdfast.Errorf(holdfast.ErrUnsupported, "container %s: /dev must be a tmpfs: the image's may lead the OCI "+
			"runtime out of the container (CVE-2025-31133, CVE-2025-52565)", spec.ID)
	}
	if _, _, err := seccomp.Compile(c.Linux.Seccomp); err != nil {
		return err
	}
	if err := checkSysctls(c.Linux.Sysctl); err != nil {
		return err
	}
	return checkCapabilities(c.Process.Capabilities)
}

// hasTmpfsDev reports whether /dev is a tmpfs rather than the image's directory.
func hasTmpfsDev(mounts []specs.Mount) bool {
	return slices.ContainsFunc(mounts, func(m specs.Mount) bool {
		return path.Clean(m.Destination) == "/dev" && m.Type == "tmpfs"
	})
}

// checkMounts rejects relative destinations, which crun misinterprets.
func checkMounts(mounts []specs.Mount) error {
	for _, m := range mounts {
		if !path.IsAbs(m.Destination) {
			return invalid("mount at %q: not an absolute path", m.Destination)
		}
	}
	return nil
}

// namespacedSysctls lists the namespaced sysctls. Names that end in a dot are prefixes.
var namespacedSysctls = []string{
	"net.", "fs.mqueue.", "kernel.domainname", "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall",
	"kernel.shmmax", "kernel.shmmni", "kernel.shm_rmid_forced",
}

// checkSysctls allows only sysctls that cannot affect the node (see CVE-2022-0811).
func checkSysctls(values map[string]string) error {
	for name := range values {
		dotted := strings.ReplaceAll(name, "/", ".")
		ok := false
		for _, own := range namespacedSysctls {
			ok = ok || dotted == own || strings.HasSuffix(own, ".") && strings.HasPrefix(dotted, own)
		}
		if !ok || strings.Contains(dotted, "..") {
			return invalid("sysctl %s belongs to the node, not to this container", name)
		}
	}
	return nil
}

// checkCapabilities rejects unknown capabilities, which runc and crun would drop with a warning.
func checkCapabilities(c *specs.LinuxCapabilities) error {
	if c == nil {
		return nil
	}
	for _, set := range [][]string{c.Bounding, c.Effective, c.Permitted, c.Inheritable, c.Ambient} {
		for _, name := range set {
			if !slices.Contains(container.AllCapabilities, name) {
				return invalid("unknown capability %q", name)
			}
		}
	}
	return nil
}
