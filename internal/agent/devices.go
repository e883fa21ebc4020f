package agent

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// defaultDeviceRules allows the standard devices: null, zero, full, random, urandom, tty, console,
// ptmx and pts. Other device nodes may be created but not used.
var defaultDeviceRules = []string{
	"c *:* m", "b *:* m", "c 1:3 rwm", "c 1:5 rwm", "c 1:7 rwm", "c 1:8 rwm", "c 1:9 rwm", "c 5:0 rwm", "c 5:1 rwm",
	"c 5:2 rwm", "c 136:* rwm",
}

// addDevices adds the devices that s names. A privileged container gets all of the node's current
// devices.
func addDevices(oci *specs.Spec, s holdfast.Security) error {
	rules := []specs.LinuxDeviceCgroup{{Allow: false, Access: "rwm"}}
	for _, text := range slices.Concat(defaultDeviceRules, s.DeviceCgroupRule) {
		rule, err := deviceRule(text)
		if err != nil {
			return err
		}
		rules = append(rules, rule)
	}
	wanted := s.Devices
	if s.Privileged {
		wanted = append(slices.Clip(wanted), holdfast.Device{Source: "/dev", Target: "/dev"})
	}
	taken := map[string]bool{"/dev/ptmx": true, "/dev/console": true} // the container has its own
	for _, w := range wanted {
		found, err := nodeDevices(w)
		if err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "device %s: %w", w.Source, err)
		}
		for _, d := range found {
			if taken[d.Path] {
				continue
			}
			taken[d.Path] = true
			oci.Linux.Devices = append(oci.Linux.Devices, d)
			rules = append(rules, specs.LinuxDeviceCgroup{Allow: true, Type: d.Type, Major: &d.Major, Minor: &d.Minor, Access: cmp.Or(w.Permissions, "rwm")})
		}
	}
	if s.Privileged {
		rules = []specs.LinuxDeviceCgroup{{Allow: true, Access: "rwm"}}
	}
	oci.Linux.Resources.Devices = rules
	return nil
}

// nodeDevices returns the device that d names, or all devices under it if it is a directory, with
// their owners and modes on the node.
func nodeDevices(d holdfast.Device) (found []specs.LinuxDevice, err error) {
	source, err := filepath.EvalSymlinks(d.Source) // for example in /dev/serial/by-id
	if err != nil {
		return nil, err
	}
	err = filepath.WalkDir(source, func(path string, e fs.DirEntry, err error) error {
		var st unix.Stat_t
		switch {
		case err != nil || unix.Lstat(path, &st) != nil: // unplugged just now
		case e.IsDir() && (path == "/dev/pts" || path == "/dev/shm" || path == "/dev/mqueue"): // each container has its own
			return fs.SkipDir
		case e.Type()&fs.ModeDevice != 0:
			kind := "b"
			if e.Type()&fs.ModeCharDevice != 0 {
				kind = "c"
			}
			found = append(found, specs.LinuxDevice{
				Path: filepath.Join(d.Target, strings.TrimPrefix(path, source)), Type: kind,
				Major: int64(unix.Major(st.Rdev)), Minor: int64(unix.Minor(st.Rdev)),
				FileMode: new(fs.FileMode(st.Mode).Perm()), UID: &st.Uid, GID: &st.Gid,
			})
		case path == source && !e.IsDir():
			return errors.New("not a device")
		}
		return nil
	})
	return found, err
}

func deviceNumber(path string) (major, minor int64, err error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, 0, holdfast.Errorf(holdfast.ErrInvalid, "device %s: %w", path, err)
	}
	return int64(unix.Major(st.Rdev)), int64(unix.Minor(st.Rdev)), nil
}

// deviceRule parses "c 1:3 rwm", as device_cgroup_rules writes it.
func deviceRule(text string) (specs.LinuxDeviceCgroup, error) {
	invalid := func() (specs.LinuxDeviceCgroup, error) {
		return specs.LinuxDeviceCgroup{}, holdfast.Errorf(holdfast.ErrInvalid, "device rule %q: want TYPE MAJOR:MINOR ACCESS, like c 1:3 rwm", text)
	}
	fields := strings.Fields(text)
	if len(fields) != 3 || !strings.Contains("abc", fields[0]) {
		return invalid()
	}
	rule := specs.LinuxDeviceCgroup{Allow: true, Type: fields[0], Access: fields[2]}
	majorText, minorText, ok := strings.Cut(fields[1], ":")
	if !ok {
		return invalid()
	}
	for _, part := range []struct {
		text string
		to   **int64
	}{{majorText, &rule.Major}, {minorText, &rule.Minor}} {
		if part.text == "*" {
			continue
		}
		n, err := strconv.ParseInt(part.text, 10, 64)
		if err != nil {
			return invalid()
		}
		*part.to = &n
	}
	return rule, nil
}
