package containertest

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/cgroup"
)

// RemoveCgroups recursively removes a test's parent cgroup from every hierarchy. It waits up to ten
// seconds for killed processes to leave, then fails.
func RemoveCgroups(path string) error {
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
		if err := cgroup.RemoveAll(path); !errors.Is(err, unix.EBUSY) || time.Now().After(end) {
			return err
		}
	}
}
