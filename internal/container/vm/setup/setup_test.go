//go:build linux

package setup

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/sys/durable/durabletest"
)

func write(t *testing.T, path, content string) {
	t.Helper()
	os.MkdirAll(filepath.Dir(path), 0o755)
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestModulesFollowTheirDependencies(t *testing.T) {
	root := t.TempDir()
	const ring, net = "\x7fELF\x00depends=\x00", "\x7fELF\x00depends=virtio-ring,virtio\x00"
	for name, content := range map[string]string{
		"boot/vmlinuz-6": "", "usr/bin/busybox": "", "lib/modules.builtin": "kernel/virtio.ko\n", "lib/virtio_ring.ko": ring, "lib/virtio-net.ko": net,
	} {
		write(t, filepath.Join(root, name), content)
	}
	files, err := index(root)
	if err != nil {
		t.Fatal(err)
	}
	got, err := Config{}.readModules(t.Context(), files, []string{"virtio_net", "virtio_ring"})
	if err != nil || !slices.EqualFunc(got, []string{ring, net}, func(b []byte, s string) bool { return string(b) == s }) {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := (Config{}).readModules(t.Context(), files, []string{"erofs"}); err == nil {
		t.Error("a missing module is no error")
	}
}

func TestAFailedReplaceLeavesAMatchingKernelAndInitramfs(t *testing.T) {
	durabletest.Run(t, map[string]durabletest.Scenario{"replace": func(t *testing.T, faulty func(func() error) error) {
		dir, staged := vm.DirIn(t.TempDir()), vm.DirIn(t.TempDir())
		for d, version := range map[vm.Dir]string{dir: "old", staged: "new"} {
			write(t, d.Kernel(), version)
			write(t, d.Initramfs(), version)
		}
		err := faulty(func() error { return replace(string(dir), string(staged)) })
		kernel, _ := os.ReadFile(dir.Kernel())
		initramfs, _ := os.ReadFile(dir.Initramfs())
		if got := string(kernel) + string(initramfs); got != "newnew" && (err == nil || got != "oldold") {
			t.Errorf("%q after %v", got, err)
		}
	}})
}
