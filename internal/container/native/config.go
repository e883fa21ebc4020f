//go:build linux

package native

import (
	"cmp"
	"io"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Runtime. Zero fields take the documented defaults.
type Config struct {
	// Dir holds each container's state and writable layer. Its file system must support overlayfs
	// upper layers (ext4, xfs, btrfs, tmpfs). Default: /var/lib/holdfast/containers.
	Dir string
	// RunDir holds pipes, mount points and other state that does not survive a reboot. Default:
	// /run/holdfast/containers.
	RunDir string
	// CgroupParent is the parent of all container cgroups, relative to the hierarchy's root.
	// Default: /holdfast.
	CgroupParent string
	// IDBase is the first host user and group ID used for user namespaces. IDSize is the number of
	// IDs per container, and IDRanges the number of such ranges. Defaults: 0x70000000, 65536, 4094.
	IDBase, IDSize, IDRanges uint32
	// HostUserNS turns user namespaces off for all containers.
	HostUserNS bool
	// BootID identifies the current boot. Default: the kernel's boot_id.
	BootID string
	// Children tracks the processes that the runtime waits for, so that an orphan reaper in this
	// process skips them. Default: a private set with no reaper.
	Children *children.Set
	// Stdout and Stderr, if set, receive the unchanged output of the containers that this runtime starts, instead of their logs. A
	// container waits for a slow writer.
	Stdout, Stderr io.Writer
	// Log defaults to slog.Default().
	Log *slog.Logger
	// Now defaults to time.Now.
	Now func() time.Time
}

// Validate fills in the defaults and checks the configuration.
func (c *Config) Validate() error {
	c.Dir = cmp.Or(c.Dir, "/var/lib/holdfast/containers")
	c.RunDir = cmp.Or(c.RunDir, "/run/holdfast/containers")
	c.CgroupParent = cmp.Or(c.CgroupParent, "/holdfast")
	c.IDBase = cmp.Or(c.IDBase, 0x70000000)
	c.IDSize = cmp.Or(c.IDSize, 65536)
	c.IDRanges = cmp.Or(c.IDRanges, 4094)
	if c.Children == nil {
		c.Children = &children.Set{}
	}
	if c.Log == nil {
		c.Log = slog.Default()
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	for _, dir := range []string{c.Dir, c.RunDir, c.CgroupParent} {
		if !filepath.IsAbs(dir) || filepath.Clean(dir) != dir || dir == "/" {
			return holdfast.Errorf(holdfast.ErrInvalid, "container runtime: %q is not a clean absolute path", dir)
		}
	}
	if uint64(c.IDBase)+uint64(c.IDSize)*uint64(c.IDRanges) > 1<<32-2 {
		return holdfast.Errorf(holdfast.ErrInvalid, "container runtime: id ranges from %d do not fit in 32 bits", c.IDBase)
	}
	return nil
}
