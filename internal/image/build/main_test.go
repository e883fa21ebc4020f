package build

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/test/testenv"
)

// sharedCache is the CLI's build cache, so that tests and examples reuse each other's images.
var sharedCache = func() string {
	cache, err := os.UserCacheDir()
	if err != nil {
		panic(err)
	}
	return filepath.Join(cache, "holdfast")
}()

// forget removes a test-specific image from the shared cache at cleanup.
func forget(t *testing.T, res Result) {
	t.Cleanup(func() {
		for _, path := range []string{res.Path, strings.TrimSuffix(res.Path, "tar") + "lock"} {
			if err := removeIfThere(path); err != nil {
				t.Error(err)
			}
		}
	})
}

// only returns an Options.Digest for an agent that has exactly one image.
func only(have string) func(string) string {
	return func(ref string) string {
		if ref == have {
			return "sha256:1"
		}
		return ""
	}
}

// smallDisk mounts a file system of that many bytes.
func smallDisk(t *testing.T, bytes int) string {
	t.Helper()
	testenv.Root(t)
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", bytes)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func grow(t *testing.T, dir string, bytes int) {
	t.Helper()
	if err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_REMOUNT, fmt.Sprintf("size=%d", bytes)); err != nil {
		t.Fatal(err)
	}
}
