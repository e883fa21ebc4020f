package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/bundle"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// writeFiles writes the container's hosts, resolv.conf, hostname, secrets and configs, and adds
// their mounts. They go in the run directory, which is normally a tmpfs and is readable only by
// root.
func (t *task) writeFiles(context.Context) error {
	dir := t.agent.filesDir(t.replica.ID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory: %w", err)
	}
	files, err := t.networkFiles()
	if err != nil {
		return err
	}
	for _, f := range files {
		if t.mountsAt(f.target) {
			continue
		}
		if err := t.mountFile(dir, f); err != nil {
			return err
		}
	}
	if t.managerConfig != nil {
		if err := t.mountFile(dir, file{target: database.ConfigPath, data: t.managerConfig, mode: 0o444}); err != nil {
			return err
		}
	}
	for _, m := range t.spec.Files {
		if m.Archive {
			continue // see projectMount
		}
		data, err := t.agent.file(t.replica.App, m)
		if err != nil {
			return err
		}
		f := file{target: m.Target, data: data, uid: m.UID, gid: m.GID, mode: os.FileMode(m.Mode)}
		if err := t.mountFile(dir, f); err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return nil
}

// file is a file that is bind-mounted into a container.
type file struct {
	target   string
	data     []byte
	uid, gid int
	mode     os.FileMode
	writable bool
}

// networkFiles returns the container's hostname, hosts and resolv.conf files. With host networking,
// they are based on the host's.
func (t *task) networkFiles() ([]file, error) {
	name, err := network.HostnameFile(t.host.name)
	if err != nil {
		return nil, err
	}
	first := network.DefaultHosts
	resolv, err := network.ResolvConfFile(t.host.dns, t.agent.searchList())
	if err != nil {
		return nil, err
	}
	if t.spec.NetworkMode == "host" {
		if text, err := os.ReadFile("/etc/hosts"); err == nil {
			first = string(text)
		}
		if resolv, err = os.ReadFile("/etc/resolv.conf"); err != nil {
			resolv = nil // the C library's default
		}
	}
	hosts, err := network.HostsFile(first, t.host.name, t.spec.Domainname, t.host.addrs, t.host.extra)
	if err != nil {
		return nil, err
	}
	return []file{
		{target: "/etc/hostname", data: name, mode: 0o644, writable: true},
		{target: "/etc/hosts", data: append(hosts, t.host.own...), mode: 0o644, writable: true},
		{target: "/etc/resolv.conf", data: resolv, mode: 0o644, writable: true},
	}, nil
}

// searchList returns the node's DNS search list.
func (a *Agent) searchList() []string {
	text, err := os.ReadFile("/etc/resolv.conf")
	if err != nil {
		return nil
	}
	return network.SearchOf(text)
}

// chown is replaced in tests that run without root.
var chown = os.Chown

// mountFile writes f and adds its mount. It shifts the owner into the container's ID range, because
// the run directory's file system may not support ID-mapped mounts.
func (t *task) mountFile(dir string, f file) error {
	path := filepath.Join(dir, fmt.Sprintf("%d-%s", len(t.oci.Mounts), filepath.Base(f.target)))
	if err := os.WriteFile(path, f.data, 0o600); err != nil {
		return fmt.Errorf("write file: %w", err)
	}
	if err := chown(path, int(t.sandbox.UIDs)+f.uid, int(t.sandbox.UIDs)+f.gid); err != nil {
		return fmt.Errorf("set owner: %w", err)
	}
	if err := os.Chmod(path, f.mode); err != nil {
		return fmt.Errorf("set mode: %w", err)
	}
	options := []string{"bind", "rprivate", container.NoIDMap, "nosuid", "nodev"}
	if f.mode&0o111 == 0 {
		options = append(options, "noexec")
	}
	if !f.writable {
		options = append(options, "ro")
	}
	t.oci.Mounts = append(t.oci.Mounts, specs.Mount{Destination: f.target, Type: "bind", Source: path, Options: options})
	return nil
}

// projectMount mounts a copy of project files. The copy is removed with the replica.
func (t *task) projectMount(ctx context.Context, m holdfast.Mount) (specs.Mount, error) {
	fill := func(ctx context.Context, dir string) error { return t.unpackProject(ctx, m, dir) }
	if _, err := t.agent.volumes.AcquireAnonymous(ctx, t.replica.ID, m.Target, fill); err != nil {
		return specs.Mount{}, err
	}
	path, err := t.agent.volumes.Subpath(ctx, holdfast.AnonymousName(t.replica.ID, m.Target), t.replica.ID, bundle.Content)
	return t.bind(path, m), err
}

// unpackProject gives the files the time of their release. Web servers derive ETags from it, which must be the same on all
// replicas and change with the content.
func (t *task) unpackProject(ctx context.Context, m holdfast.Mount, dir string) error {
	i := slices.IndexFunc(t.spec.Files, func(f holdfast.FileMount) bool { return f.Archive && f.Target == m.Target })
	release, ok := t.agent.store.Snapshot().ReleaseOfReplica(&t.replica)
	if i < 0 || !ok {
		return holdfast.Errorf(holdfast.ErrNotFound, "the release has no copy of these project files")
	}
	data, err := t.agent.file(t.replica.App, t.spec.Files[i])
	if err != nil {
		return err
	}
	if m.Source == "" {
		return bundle.Unpack(bytes.NewReader(data), dir, release.Created)
	}
	image, err := t.agent.images.Ensure(ctx, m.Source, "")
	if err != nil {
		return err
	}
	rootfs, err := os.MkdirTemp(dir, "image")
	if err != nil {
		return err
	}
	if err = volume.FromImage(image.Rootfs.EROFS, image.Rootfs.Dirs, "/")(ctx, rootfs); err == nil {
		err = bundle.UnpackImage(rootfs, data, dir, release.Created)
	}
	return errors.Join(err, os.RemoveAll(rootfs))
}

// file returns the content of a secret or config.
func (a *Agent) file(app string, m holdfast.FileMount) ([]byte, error) {
	f, ok := a.store.Snapshot().File(app, m.Name, m.Digest)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "content of %s %s is not in the store", kindOfFile(m.Secret), m.Name)
	}
	return slices.Clone(f.Data), nil
}

func kindOfFile(secret bool) string {
	if secret {
		return "secret"
	}
	return "config"
}
