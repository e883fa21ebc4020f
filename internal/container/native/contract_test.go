//go:build linux

package native

import (
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/test/testenv"
)

// config returns a Config with its state in dir, isolated from other runtimes on the machine.
func config(t testing.TB, dir string) Config {
	testenv.Root(t)
	cgroup := "/holdfast-test-" + filepath.Base(filepath.Dir(dir)) + "-" + filepath.Base(dir)
	if _, err := os.Stat(filepath.Join(dir, "lib")); err != nil { // cleanups run in reverse, so this follows the close of dir's last runtime
		t.Cleanup(func() {
			if err := containertest.RemoveCgroups(cgroup); err != nil {
				t.Error(err)
			}
		})
	}
	return Config{
		Dir: filepath.Join(dir, "lib"), RunDir: filepath.Join(dir, "run"),
		CgroupParent: cgroup,
		Log:          slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
}

func open(t testing.TB, dir string) *Runtime {
	t.Helper()
	r, err := New(config(t, dir))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestContract(t *testing.T) {
	testenv.Root(t)
	containertest.Run(t, containertest.Config{
		Open: func(t testing.TB, dir string) (container.Runtime, func()) {
			r := open(t, dir)
			return r, func() {
				if err := r.Close(); err != nil {
					t.Error(err)
				}
			}
		},
		EROFS: makeEROFS,
	})
}

// makeEROFS packs a directory with the reference tool.
func makeEROFS(t testing.TB, dir string) string {
	t.Helper()
	testenv.Program(t, "mkfs.erofs")
	file := filepath.Join(t.TempDir(), "image.erofs")
	if out, err := exec.Command("mkfs.erofs", "--quiet", file, dir).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.erofs: %v\n%s", err, out)
	}
	return file
}
