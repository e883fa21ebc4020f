//go:build linux

package setup

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/container/vm/shim"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// run runs a program in dir, and returns its standard output. An error includes its standard error.
func run(ctx context.Context, dir string, input []byte, program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, bytes.NewReader(input), &stderr
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive", "LC_ALL=C")
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// withFreshLists runs step. If it fails, it updates the package lists, which may be missing or stale, and runs it again.
func (cfg Config) withFreshLists(ctx context.Context, step func() error) error {
	if _, err := exec.LookPath("apt-get"); err != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "this needs the packages of Debian or Ubuntu, and there is no apt-get")
	}
	if step() == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	cfg.Progress("Updating the package lists")
	if _, err := run(ctx, "", nil, "apt-get", "update"); err != nil {
		return err
	}
	return step()
}

func (cfg Config) install(ctx context.Context, packages ...string) error {
	cfg.Progress("Installing %s", strings.Join(packages, ", "))
	args := append([]string{"install", "--yes", "--no-remove", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=300"}, packages...)
	return cfg.withFreshLists(ctx, func() error {
		_, err := run(context.WithoutCancel(ctx), "", nil, "apt-get", args...) // killing it would leave packages half installed
		return err
	})
}

func (cfg Config) installQEMU(ctx context.Context) error {
	for range 2 { // virtiofsd may or may not come with QEMU
		if missing := shim.MissingPackages(); len(missing) > 0 {
			if err := cfg.install(ctx, missing...); err != nil {
				return err
			}
		}
	}
	return nil
}

// unpackGuest unpacks the guest's packages into root. Installing them would change the kernel that the node itself boots.
func (cfg Config) unpackGuest(ctx context.Context, work, root string) (err error) {
	files := cfg.Packages
	if len(files) == 0 {
		if err := cfg.withFreshLists(ctx, func() error { return cfg.download(ctx, work) }); err != nil {
			return err
		}
		if files, err = filepath.Glob(filepath.Join(work, "*.deb")); err != nil {
			return err
		}
	}
	for _, file := range files {
		cfg.Progress("Unpacking %s", filepath.Base(file))
		if _, err := run(ctx, "", nil, "dpkg-deb", "--extract", file, root); err != nil {
			return err
		}
	}
	return nil
}

// kernelPackage matches the packages with the files of one kernel version, in the output of apt-cache depends.
var kernelPackage = regexp.MustCompile(`(?m)^linux-(image|binary|modules|modules-extra)-\d\S*$`)

func (cfg Config) download(ctx context.Context, dir string) error {
	for _, meta := range []string{"linux-image-cloud-amd64", "linux-image-generic"} { // Debian, Ubuntu
		out, err := run(ctx, "", nil, "apt-cache", "depends", "--recurse", "--important", meta)
		names := kernelPackage.FindAllString(string(out), -1)
		names = slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, "-unsigned") })
		if err != nil || len(names) == 0 {
			continue
		}
		names = append(names, "busybox-static")
		cfg.Progress("Downloading %s", strings.Join(names, ", "))
		_, err = run(ctx, dir, nil, "apt-get", append([]string{"download"}, names...)...)
		return err
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "apt has no guest kernel: name the .deb files of a kernel and of busybox-static with --package")
}
