//go:build linux && amd64

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/test/bench/must"
)

// stage is a thread for starting programs that must not see the cgroup v2 hierarchy next to v1.
// crun 1.8 refuses to set limits in that case.
type stage struct {
	jobs chan func()
}

func newStage() *stage {
	s := &stage{jobs: make(chan func())}
	ready := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		ready <- hideUnified()
		for job := range s.jobs {
			job()
		}
	}()
	return must.Get(s, <-ready)
}

func hideUnified() error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("unshare mounts: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("make mounts slaves: %w", err)
	}
	if err := ignoreEINVAL(unix.Unmount("/sys/fs/cgroup/unified", unix.MNT_DETACH)); err != nil {
		return fmt.Errorf("hide unified cgroup hierarchy: %w", err)
	}
	return nil
}

// do runs f on the stage's thread. Its mounts are private to the stage.
func (s *stage) do(f func() error) error {
	done := make(chan error)
	s.jobs <- func() { done <- f() }
	return <-done
}

// output runs a program on the stage and returns what it wrote.
func (s *stage) output(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	var out []byte
	err := s.do(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", args[0], err, out)
	}
	return string(out), nil
}

func (s *stage) close() error {
	close(s.jobs)
	return nil
}

// ociRuntime is the program of an OCI runtime.
type ociRuntime string

// open invokes the runtime directly, with the same config as the native runtime. Both measurements include mounting the overlay.
func (r ociRuntime) open(_ context.Context, dir string, image *image) *candidate {
	program := string(r)
	if _, err := exec.LookPath(program); err != nil {
		must.Failf("%w: %w", errMissing, err)
	}
	s, n := newStage(), 0
	start := func(ctx context.Context) time.Duration {
		n++
		id := fmt.Sprintf("hf-bench-%s-%d", program, n)
		bundle := filepath.Join(dir, id)
		writeBundle(bundle, id)
		began := monotonic()
		must.Do(s.do(func() error { return mountOverlay(bundle, image.dir) }))
		out, err := s.output(ctx, program, "--root", filepath.Join(dir, program), "run", "--bundle", bundle, id)
		must.Do(errors.Join(err, s.do(func() error { return unix.Unmount(filepath.Join(bundle, "rootfs"), 0) }), os.RemoveAll(bundle)))
		return firstInstruction(out, began)
	}
	return &candidate{start: start, close: func() error {
		removeCgroups(ociCgroup)
		return s.close()
	}}
}

const ociCgroup = "/holdfast-bench-oci"

func writeBundle(bundle, id string) {
	spec := config()
	spec.Version = "1.0.2" // the newest that crun 1.8 takes
	spec.Root = &specs.Root{Path: "rootfs"}
	spec.Linux.CgroupsPath = ociCgroup + "/" + id
	for _, kind := range []specs.LinuxNamespaceType{
		specs.MountNamespace, specs.PIDNamespace, specs.IPCNamespace, specs.UTSNamespace, specs.NetworkNamespace, specs.CgroupNamespace,
	} {
		spec.Linux.Namespaces = append(spec.Linux.Namespaces, specs.LinuxNamespace{Type: kind})
	}
	must.Do(os.Mkdir(bundle, 0o755))
	must.Do(os.WriteFile(filepath.Join(bundle, "config.json"), must.Get(json.Marshal(spec)), 0o600))
}

func mountOverlay(bundle, lower string) error {
	for _, d := range []string{"upper", "work", "rootfs"} {
		if err := os.Mkdir(filepath.Join(bundle, d), 0o755); err != nil {
			return err
		}
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%s/work", lower, bundle, bundle)
	return unix.Mount("overlay", filepath.Join(bundle, "rootfs"), "overlay", 0, options)
}

// openPodman gives podman a storage of its own. Its limits are those of this process: it cannot raise them where
// CAP_SYS_RESOURCE is missing.
func openPodman(ctx context.Context, dir string, image *image) *candidate {
	if _, err := exec.LookPath("podman"); err != nil {
		must.Failf("%w: %w", errMissing, err)
	}
	s := newStage()
	base := []string{
		"podman", "--root", filepath.Join(dir, "podman"), "--runroot", filepath.Join(dir, "podman-run"), "--cgroup-manager", "cgroupfs",
		"--events-backend", "none",
	}
	must.Get(s.output(ctx, append(base, "import", image.archive(), "hf-bench")...))
	var files, procs unix.Rlimit
	must.Do(errors.Join(unix.Getrlimit(unix.RLIMIT_NOFILE, &files), unix.Getrlimit(unix.RLIMIT_NPROC, &procs)))
	args := append(base, "run", "--rm", "--network", "none",
		"--ulimit", fmt.Sprintf("nofile=%d:%d", min(files.Max, 20000), min(files.Max, 20000)),
		"--ulimit", fmt.Sprintf("nproc=%d:%d", min(procs.Max, 20000), min(procs.Max, 20000)), "hf-bench", "/instant")
	closing := func() error {
		// Podman makes its storage a mount point, which prevents removing the directory.
		return errors.Join(ignoreEINVAL(s.do(func() error { return unix.Unmount(filepath.Join(dir, "podman", "overlay"), unix.MNT_DETACH) })), s.close())
	}
	return command(s, args, closing)
}

func ignoreEINVAL(err error) error {
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

func openDocker(ctx context.Context, dir string, image *image) *candidate {
	if out, err := exec.CommandContext(ctx, "docker", "info").CombinedOutput(); err != nil {
		must.Failf("%w: docker info: %w: %.80s", errMissing, err, out)
	}
	s := newStage()
	must.Get(s.output(ctx, "docker", "import", image.archive(), "hf-bench"))
	return command(s, []string{"docker", "run", "--rm", "--network", "none", "hf-bench", "/instant"}, func() error {
		_, err := s.output(context.Background(), "docker", "rmi", "hf-bench")
		return errors.Join(err, s.close())
	})
}

// command is a candidate that is one call of a program.
func command(s *stage, args []string, closing func() error) *candidate {
	return &candidate{close: closing, start: func(ctx context.Context) time.Duration {
		began := monotonic()
		return firstInstruction(must.Get(s.output(ctx, args...)), began)
	}}
}
