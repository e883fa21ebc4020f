package container

import (
	"errors"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Check returns ErrInvalid unless r has either an image file or directories.
func (r Rootfs) Check() error {
	switch {
	case r.EROFS != "" && len(r.Dirs) > 0:
		return holdfast.Errorf(holdfast.ErrInvalid, "rootfs: specify an image file or directories, not both")
	case r.EROFS == "" && len(r.Dirs) == 0:
		return holdfast.Errorf(holdfast.ErrInvalid, "rootfs: no image file and no directory")
	}
	return nil
}

var propagations = []string{"", "private", "rprivate", "slave", "rslave", "shared", "rshared", "unbindable", "runbindable"}

// CheckOCI rejects a config with settings that no runtime honors. CheckProcess checks its process.
func CheckOCI(oci *specs.Spec) error {
	unsupported := func(what string) error {
		return holdfast.Errorf(holdfast.ErrUnsupported, "OCI config: %s", what)
	}
	if oci == nil || oci.Linux == nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "OCI config has no linux section")
	}
	l := oci.Linux
	switch {
	case oci.Windows != nil || oci.Solaris != nil || oci.VM != nil || oci.ZOS != nil || oci.FreeBSD != nil:
		return unsupported("sections for other platforms are not supported")
	case len(l.Namespaces) > 0:
		return unsupported("namespaces: the sandbox has its own")
	case !slices.Contains(propagations, l.RootfsPropagation):
		return holdfast.Errorf(holdfast.ErrInvalid, "OCI config: invalid rootfsPropagation %q", l.RootfsPropagation)
	case oci.Hooks != nil:
		return unsupported("hooks")
	case len(l.UIDMappings) > 0 || len(l.GIDMappings) > 0:
		return unsupported("id mappings: the sandbox has its own")
	case l.CgroupsPath != "":
		return unsupported("cgroupsPath: the sandbox has its own")
	case l.MountLabel != "":
		return unsupported("mountLabel")
	case l.IntelRdt != nil:
		return unsupported("intelRdt")
	case l.MemoryPolicy != nil:
		return unsupported("memoryPolicy")
	case l.Personality != nil:
		return unsupported("personality")
	case len(l.TimeOffsets) > 0:
		return unsupported("timeOffsets")
	case len(l.NetDevices) > 0:
		return unsupported("netDevices")
	}
	return nil
}

// CheckProcess rejects an invalid process, and one with settings that no runtime honors.
func CheckProcess(proc *specs.Process) error {
	switch {
	case proc == nil || len(proc.Args) == 0 || proc.Args[0] == "":
		return holdfast.Errorf(holdfast.ErrInvalid, "process has no arguments")
	case !path.IsAbs(proc.Cwd):
		return holdfast.Errorf(holdfast.ErrInvalid, "working directory %q is not absolute", proc.Cwd)
	case proc.SelinuxLabel != "":
		return holdfast.Errorf(holdfast.ErrUnsupported, "process: SELinux labels are not supported")
	case proc.Scheduler != nil || proc.IOPriority != nil || proc.ExecCPUAffinity != nil:
		return holdfast.Errorf(holdfast.ErrUnsupported, "process: scheduler, I/O priority and CPU affinity are not supported")
	case proc.User.Username != "" || proc.CommandLine != "":
		return holdfast.Errorf(holdfast.ErrUnsupported, "process: Windows user names and command lines are not supported")
	}
	for _, s := range slices.Concat(proc.Args, proc.Env) {
		if strings.ContainsRune(s, 0) {
			return holdfast.Errorf(holdfast.ErrInvalid, "process: an argument or environment variable contains a NUL byte")
		}
	}
	return nil
}

// SpecError maps errnos caused by a bad spec to ErrInvalid, since a retry would fail too.
func SpecError(err error) error {
	var errno syscall.Errno
	if holdfast.KindOf(err) != nil || !errors.As(err, &errno) {
		return err
	}
	switch errno {
	case syscall.ENOENT, syscall.ENOTDIR, syscall.EACCES, syscall.ENOEXEC, syscall.E2BIG, syscall.ELOOP, syscall.EISDIR, syscall.ENAMETOOLONG, syscall.EINVAL, syscall.EROFS:
		return holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	return err
}
