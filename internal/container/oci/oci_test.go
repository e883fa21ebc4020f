//go:build linux

package oci

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/containertest"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestRunc(t *testing.T) { contract(t, "runc") }
func TestCrun(t *testing.T) { contract(t, "crun") }

func open(program string) func(t testing.TB, dir string) (container.Runtime, func()) {
	return func(t testing.TB, dir string) (container.Runtime, func()) {
		t.Helper()
		born := &children.Set{}
		r, err := New(Config{Program: program, Dir: filepath.Join(dir, "oci"), CgroupParent: testCgroup(program), Children: born})
		if err != nil {
			t.Fatal(err)
		}
		stop := containertest.Reap(born)
		return r, func() {
			if err := r.Close(); err != nil {
				t.Error(err)
			}
			stop()
		}
	}
}

func needs(t testing.TB, program string) {
	t.Helper()
	testenv.Root(t)
	testenv.Program(t, program)
}

func contract(t *testing.T, program string) {
	needs(t, program)
	t.Cleanup(func() { removeCgroups(t, testCgroup(program)) })
	missing := map[containertest.Feature]string{
		containertest.UserNS: "Debian's programs know no id-mapped layers",
		containertest.EROFS:  "the suite of our own runtime tests image files",
	}
	if program == "crun" {
		missing[containertest.ExecSize] = "crun exec does not heed consoleSize: the program may look before the size is set from outside"
	}
	containertest.Run(t, containertest.Config{Open: open(program), Missing: missing})
}

// removeCgroups removes the parent of all containers' cgroups, which must be empty.
func removeCgroups(t testing.TB, parent string) {
	t.Helper()
	cgroups, err := filepath.Glob("/sys/fs/cgroup/*" + parent)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat("/sys/fs/cgroup" + parent); err == nil {
		cgroups = append(cgroups, "/sys/fs/cgroup"+parent)
	}
	for _, c := range cgroups {
		if err := unix.Rmdir(c); err != nil {
			t.Errorf("cgroup %s has something left: %v", c, err)
		}
	}
}
