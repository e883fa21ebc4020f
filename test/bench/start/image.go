//go:build linux && amd64

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/seccomp"
	"github.com/holdfast/holdfast/test/bench/must"
	"github.com/holdfast/holdfast/test/instant"
)

// image holds one program, which prints the time of its first instruction.
type image struct {
	dir    string
	rootfs container.Rootfs
}

func newImage(dir string) *image {
	im := &image{dir: filepath.Join(dir, "image")}
	for _, d := range []string{"proc", "sys", "dev", "etc"} {
		must.Do(os.MkdirAll(filepath.Join(im.dir, d), 0o755))
	}
	must.Do(os.WriteFile(filepath.Join(im.dir, "instant"), instant.Program(), 0o755))
	for _, d := range []string{dir, im.dir} { // must be traversable from the container's user namespace
		must.Do(os.Chmod(d, 0o755))
	}
	im.rootfs.Dirs = []string{im.dir}
	if _, err := exec.LookPath("mkfs.erofs"); err != nil {
		fmt.Println("the image is a directory: mkfs.erofs is not installed")
		return im
	}
	file := filepath.Join(dir, "image.erofs")
	if out, err := exec.Command("mkfs.erofs", "--quiet", file, im.dir).CombinedOutput(); err != nil {
		must.Failf("make image: %w\n%s", err, out)
	}
	im.rootfs = container.Rootfs{EROFS: file}
	return im
}

// archive packs the image, and returns the path of the tar file.
func (im *image) archive() string {
	if out, err := exec.Command("tar", "-C", im.dir, "-cf", im.dir+".tar", ".").CombinedOutput(); err != nil {
		must.Failf("pack image: %w\n%s", err, out)
	}
	return im.dir + ".tar"
}

// config returns the default runtime spec for the program.
func config() *specs.Spec {
	spec := container.DefaultSpec()
	spec.Process.Args = []string{"/instant"}
	spec.Linux.Seccomp = must.Get(seccomp.Default(container.DefaultCapabilities))
	return spec
}

// firstInstruction finds the program's line in what a container printed.
func firstInstruction(output string, began time.Duration) time.Duration {
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); len(line) == instant.Len {
			return instant.Parse(line) - began
		}
	}
	must.Failf("the container printed %q", output)
	return 0
}
