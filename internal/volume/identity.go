package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Follow sets this node's ID and the function that looks up a volume's binding, which returns the
// zero value for an unbound volume. Call it before using the store.
func (s *Store) Follow(node string, binding func(volume string) holdfast.VolumeBinding) {
	s.node, s.binding = node, binding
}

// UseClock sets the clock that dates volumes and snapshots. Call it before using the store.
func (s *Store) UseClock(now func() time.Time) { s.now = now }

// Matches reports whether i is the volume that h describes, not an older or unrelated one of the same name.
func (i Info) Matches(h holdfast.VolumeBinding) bool {
	return i.Epoch >= h.Epoch && (h.ID == "" || i.ID == h.ID)
}

// CheckPresent returns ErrUnavailable if the cluster has recorded the volume on this node, and it is absent or another
// one has taken its place. Such a volume is never created implicitly.
func (s *Store) CheckPresent(name string) error {
	binding := s.binding(name)
	switch {
	case binding.Replicated != s.Linked(name):
		return holdfast.Errorf(holdfast.ErrUnavailable, "volume %s is not mounted on this node now: see holdfast volume ls", name)
	case binding.Node != s.node:
		return nil
	case DeviceMissing(binding):
		return holdfast.Errorf(holdfast.ErrUnavailable, "volume %s is missing: %s is absent or empty; %s", name, binding.Device, binding.Remedy())
	case binding.ID == "":
		return nil
	}
	problem := "does not exist"
	switch info, err := s.read(name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case info.Matches(binding):
		return nil
	default:
		problem = "holds a different volume with the same name"
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "volume %s is missing: %s %s; %s", name, s.root(name), problem, binding.Remedy())
}

// Device returns the directory that the volume's driver options bind, and its identity. Both are "" unless there is such a directory,
// it has content, and it is no system path.
func (i Info) Device() (path, id string) {
	m, _ := parseOptions(holdfast.Volume{DriverOpts: i.DriverOpts}) // nil if they are invalid
	if m == nil || m.flags&unix.MS_BIND == 0 || holdfast.IsSystemPath(m.device) || pathState(m.device) != holdfast.PathPresent {
		return "", ""
	}
	return m.device, directoryID(m.device)
}

// DeviceMissing reports whether the directory that h's volume binds is absent, or an empty one has taken its place. Another
// directory with content is accepted: an operator has copied the data, or the file system has no stable inode numbers.
func DeviceMissing(h holdfast.VolumeBinding) bool {
	return h.DeviceID != "" && directoryID(h.Device) != h.DeviceID && pathState(h.Device) != holdfast.PathPresent
}

// directoryID identifies a directory across reboots without writing to it; "" if it cannot be read. The birth time tells the root
// directories of two file systems apart.
func directoryID(path string) string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d-%d.%d", st.Ino, st.Btime.Sec, st.Btime.Nsec)
}
