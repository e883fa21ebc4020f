//go:build linux

package vm_test

import (
	"flag"
	"log/slog"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/container/vm/setup"
	"github.com/holdfast/holdfast/test/testenv"
)

var boot = flag.Bool("vms", false, "run the tests that boot virtual machines; the test binary must be static")

func TestContract(t *testing.T) {
	if !*boot {
		t.Skip("boots about 200 virtual machines: make run SUITE=vm-contract")
	}
	testenv.Root(t)
	data := t.TempDir()
	if _, err := setup.Run(t.Context(), setup.Config{DataDir: data, Emulate: true, Progress: t.Logf}); err != nil {
		t.Fatal(err)
	}
	cgroup := "/holdfast-test-" + filepath.Base(filepath.Dir(data))
	t.Cleanup(func() {
		if err := containertest.RemoveCgroups(cgroup); err != nil {
			t.Error(err)
		}
	})
	containertest.Run(t, containertest.Config{
		Open: func(t testing.TB, dir string) (container.Runtime, func()) {
			r, err := vm.New(native.Config{
				Dir: filepath.Join(dir, "lib"), RunDir: filepath.Join(dir, "run"), CgroupParent: cgroup, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
			}, vm.DirIn(data))
			if err != nil {
				t.Fatal(err)
			}
			return r, func() { r.Close() }
		},
		Sandbox: container.SandboxOptions{Runtime: container.VM},
		Missing: map[containertest.Feature]string{
			containertest.SharedKernel: "the guest has its own kernel",
			containertest.UserNS:       "QEMU has a user namespace, and the guest needs none",
		},
		EROFS: func(t testing.TB, dir string) string {
			file := filepath.Join(t.TempDir(), "image.erofs")
			if out, err := exec.Command("mkfs.erofs", "--quiet", file, dir).CombinedOutput(); err != nil {
				t.Fatalf("mkfs.erofs: %v\n%s", err, out)
			}
			return file
		},
	})
}
