//go:build linux

package oci

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// initPath is where the program for Spec.Init is mounted.
const initPath = "/dev/.holdfast-init"

// writeBundle writes the config.json for the OCI runtime.
func (r *Runtime) writeBundle(b *box) error {
	config := *b.Spec.OCI
	config.Version = "1.0.2" // known to the oldest supported runtimes; check has vetted newer fields
	process := *config.Process
	if b.Spec.User != "" || len(b.Spec.Groups) > 0 {
		user, err := lookup(b.path(r, "rootfs"), cmp.Or(b.Spec.User, "0"), b.Spec.Groups)
		if err != nil {
			return err
		}
		user.Umask = process.User.Umask
		process.User = user
	}
	if !b.Spec.Hold && path.IsAbs(process.Args[0]) && !covered(config.Mounts, process.Args[0]) {
		if err := r.checkExecutable(b, process.Args[0]); err != nil {
			return err
		}
	}
	if b.Spec.Init || b.Spec.Hold {
		if r.cfg.Init == "" {
			return holdfast.Errorf(holdfast.ErrUnsupported, "init: none of catatonit, tini and docker-init is installed")
		}
		if b.Spec.Hold && path.Base(r.cfg.Init) != "catatonit" {
			return holdfast.Errorf(holdfast.ErrUnsupported, "hold: catatonit is not installed, and %s cannot wait without a program", r.cfg.Init)
		}
		config.Mounts = append(slices.Clone(config.Mounts), specs.Mount{
			Destination: initPath, Type: "bind", Source: r.cfg.Init, Options: []string{"bind", "ro", "nosuid", "nodev"},
		})
		process.Args = append([]string{initPath, "--"}, process.Args...)
		if b.Spec.Hold {
			process.Args = []string{initPath, "-P"}
		}
	}
	config.Mounts = withoutIDMaps(config.Mounts)
	config.Process = &process
	readonly := config.Root != nil && config.Root.Readonly
	config.Root = &specs.Root{Path: b.path(r, "rootfs"), Readonly: readonly}
	linux := *config.Linux
	linux.CgroupsPath = path.Join(r.cfg.CgroupParent, b.Status.ID)
	linux.Namespaces = namespaces(b)
	linux.Resources = withDevices(linux.Resources)
	config.Linux = &linux
	text, err := json.Marshal(&config)
	if err != nil {
		return fmt.Errorf("encode config: %w", err)
	}
	if err := os.WriteFile(b.path(r, "config.json"), text, 0o600); err != nil {
		return fmt.Errorf("write config: %w", err)
	}
	return nil
}

// withoutIDMaps strips the ID mapping options, since this runtime uses no user namespaces.
func withoutIDMaps(mounts []specs.Mount) []specs.Mount {
	out := slices.Clone(mounts)
	for i, m := range out {
		out[i].Options = slices.DeleteFunc(slices.Clone(m.Options), func(o string) bool { return o == "idmap" || o == "ridmap" || o == container.NoIDMap })
	}
	return out
}

// withDevices prepends the default device rules to r's, because crun allows all devices if there
// are no rules. The defaults allow mknod of any device, but opening only the standard ones.
func withDevices(r *specs.LinuxResources) *specs.LinuxResources {
	rule := func(allow bool, kind string, major, minor int64, access string) specs.LinuxDeviceCgroup {
		d := specs.LinuxDeviceCgroup{Allow: allow, Type: kind, Access: access}
		if major >= 0 {
			d.Major = &major
		}
		if minor >= 0 {
			d.Minor = &minor
		}
		return d
	}
	rules := []specs.LinuxDeviceCgroup{
		rule(false, "a", -1, -1, "rwm"), rule(true, "c", -1, -1, "m"), rule(true, "b", -1, -1, "m"),
		rule(true, "c", 136, -1, "rwm"), // terminals
	}
	for _, d := range [][2]int64{{1, 3}, {1, 5}, {1, 7}, {1, 8}, {1, 9}, {5, 0}, {5, 1}, {5, 2}} {
		rules = append(rules, rule(true, "c", d[0], d[1], "rwm"))
	}
	out := specs.LinuxResources{}
	if r != nil {
		out = *r
	}
	out.Devices = append(rules, out.Devices...)
	return &out
}

// lookup resolves user and groups in the root file system at dir.
func lookup(dir, user string, groups []string) (specs.User, error) {
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return specs.User{}, fmt.Errorf("open root file system: %w", err)
	}
	defer unix.Close(root)
	u, err := passwd.Lookup(root, user, groups)
	if err != nil {
		return specs.User{}, holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	return specs.User{UID: u.UID, GID: u.GID, AdditionalGids: u.Groups}, nil
}

// covered reports whether p is at or under a mount point.
func covered(mounts []specs.Mount, p string) bool {
	for _, m := range mounts {
		for dir := path.Clean(p); ; dir = path.Dir(dir) {
			if dir == path.Clean(m.Destination) {
				return true
			}
			if dir == "/" {
				break
			}
		}
	}
	return false
}

func namespaces(b *box) []specs.LinuxNamespace {
	opt := b.Status.Sandbox.Opt
	list := []specs.LinuxNamespace{{Type: specs.MountNamespace}, {Type: specs.CgroupNamespace}}
	if !opt.HostNet {
		list = append(list, specs.LinuxNamespace{Type: specs.NetworkNamespace, Path: b.Status.Sandbox.NetNS})
	}
	if !opt.HostPID {
		list = append(list, specs.LinuxNamespace{Type: specs.PIDNamespace})
	}
	if !opt.HostIPC {
		list = append(list, specs.LinuxNamespace{Type: specs.IPCNamespace})
	}
	if !opt.HostUTS {
		list = append(list, specs.LinuxNamespace{Type: specs.UTSNamespace})
	}
	return list
}
