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

// RemoveCgroups removes the cgroup path, which a test's containers had theirs in, and all below it from every hierarchy.
// What was killed may be in them for a moment more; what is for longer is an error.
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
