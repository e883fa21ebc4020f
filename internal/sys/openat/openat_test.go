//go:build linux

package openat_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/openat"
)

// TestOpenWhileOthersRename checks that a rename loop elsewhere on the machine does not make Open
// fail.
func TestOpenWhileOthersRename(t *testing.T) {
	root, elsewhere := t.TempDir(), t.TempDir()
	deep := strings.Repeat("a/../", 200) + "file"
	for _, err := range []error{os.Mkdir(filepath.Join(root, "a"), 0o755), os.WriteFile(filepath.Join(root, "file"), nil, 0o644)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(dir)

	var renaming sync.WaitGroup
	defer renaming.Wait()
	done := make(chan struct{})
	defer close(done)
	here, there := filepath.Join(elsewhere, "here"), filepath.Join(elsewhere, "there")
	if err := os.Mkdir(here, 0o755); err != nil {
		t.Fatal(err)
	}
	renaming.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				_ = unix.Rename(here, there)
				_ = unix.Rename(there, here)
			}
		}
	})
	refused := 0 // by the kernel, within the test's time budget
	for range 2000 {
		if fd, err := unix.Openat2(dir, deep, &unix.OpenHow{Flags: unix.O_RDONLY, Resolve: unix.RESOLVE_IN_ROOT}); err == nil {
			unix.Close(fd)
		} else {
			refused++
		}
		fd, err := openat.Open(dir, deep, unix.O_RDONLY, unix.RESOLVE_IN_ROOT)
		if err != nil {
			t.Fatalf("after %d refusals: %v", refused, err)
		}
		unix.Close(fd)
	}
	t.Logf("the kernel alone refused %d of 2000", refused)
}
