package containertest

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// RemoveCgroups recursively removes a test's parent cgroup from every hierarchy. It waits up to ten
// seconds for killed processes to leave, then fails.
func RemoveCgroups(path string) error {
	end := time.Now().Add(10 * time.Second)
	roots, err := filepath.Glob("/sys/fs/cgroup/*" + path)
	for _, root := range append(roots, "/sys/fs/cgroup"+path) {
		var dirs []string
		err = errors.Join(err, filepath.WalkDir(root, func(dir string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				dirs = append(dirs, dir)
			}
			if errors.Is(err, fs.ErrNotExist) {
				err = nil
			}
			return err
		}))
		for _, dir := range slices.Backward(dirs) {
			err = errors.Join(err, removeCgroup(dir, end))
		}
	}
	return err
}

func removeCgroup(dir string, end time.Time) error {
	for {
		switch err := unix.Rmdir(dir); {
		case err == nil, err == unix.ENOENT:
			return nil
		case err != unix.EBUSY || time.Now().After(end):
			return fmt.Errorf("remove cgroup %s: %w", dir, err)
		}
		time.Sleep(time.Millisecond)
	}
}
