//go:build linux

package oci

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Prewarm implements container.Runtime. It creates only the network namespace in advance. There is
// no user namespace, regardless of opt.HostUserNS, so Sandbox.UIDs is 0.
func (r *Runtime) Prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if err := ctx.Err(); err != nil {
		return container.Sandbox{}, err
	}
	from, err := r.netOf(opt)
	if err != nil {
		return container.Sandbox{}, err
	}
	id := "s" + strings.ToLower(rand.Text())
	sandbox := container.Sandbox{ID: id, NetNS: r.path("net", id), Opt: opt}
	b := &box{ended: make(chan struct{})}
	b.Status = container.Status{ID: id, Phase: container.Prewarmed, Sandbox: sandbox}
	err = bindNet(from, sandbox.NetNS)
	if err == nil {
		err = os.Mkdir(b.path(r), 0o700)
	}
	if err == nil {
		err = r.change(b, func(*container.Status) {})
	}
	if err != nil {
		return container.Sandbox{}, errors.Join(fmt.Errorf("park: %w", err), r.discard(ctx, b))
	}
	r.mu.Lock()
	r.boxes[id] = b
	r.mu.Unlock()
	return sandbox, nil
}

// netOf returns the path of the network namespace to join, or "" for a new one.
func (r *Runtime) netOf(opt container.SandboxOptions) (string, error) {
	switch {
	case opt.HostNet && opt.NetOf != "":
		return "", holdfast.Errorf(holdfast.ErrInvalid, "cannot use both the host network and the network of container %s", opt.NetOf)
	case opt.HostNet:
		return "/proc/thread-self/ns/net", nil
	case opt.NetOf != "":
		b, err := r.running(opt.NetOf)
		if err != nil {
			return "", err
		}
		return b.Status.Sandbox.NetNS, nil
	}
	return "", nil
}

// bindNet bind-mounts a network namespace at path: the one at from, or a new one if from is empty.
func bindNet(from, path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("create network namespace: %w", err)
	}
	f.Close()
	if from != "" {
		return bindFile(from, path)
	}
	err = kernel.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		if err := loopbackUp(); err != nil {
			return err
		}
		return bindFile("/proc/thread-self/ns/net", path)
	})
	if err != nil {
		return fmt.Errorf("create network namespace: %w", err)
	}
	return nil
}

func bindFile(from, to string) error {
	if err := unix.Mount(from, to, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("bind %s: %w", from, err)
	}
	return nil
}

func loopbackUp() error {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open socket: %w", err)
	}
	defer unix.Close(s)
	ifreq, err := unix.NewIfreq("lo")
	if err != nil {
		return fmt.Errorf("name loopback: %w", err)
	}
	ifreq.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	if err := unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, ifreq); err != nil {
		return fmt.Errorf("set loopback up: %w", err)
	}
	return nil
}

// dropNet releases a sandbox's network namespace.
func (r *Runtime) dropNet(id string) error {
	path := r.path("net", id)
	if err := ignore(unix.Unmount(path, unix.MNT_DETACH), unix.EINVAL, unix.ENOENT); err != nil {
		return fmt.Errorf("unmount network namespace: %w", err)
	}
	return ignore(os.Remove(path), fs.ErrNotExist)
}
