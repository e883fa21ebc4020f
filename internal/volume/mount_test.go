package volume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestDriverOptions(t *testing.T) {
	testenv.Root(t)
	s := open(t)
	tmpfs := holdfast.Volume{Name: "fast", DriverOpts: map[string]string{"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=1000,noexec"}}
	path, err := s.Acquire(ctx, tmpfs, "r1", nil)
	must(t, err)
	var fsInfo unix.Statfs_t
	must(t, unix.Statfs(path, &fsInfo))
	if fsInfo.Type != unix.TMPFS_MAGIC || fsInfo.Blocks*uint64(fsInfo.Bsize) != 1<<20 || fsInfo.Flags&unix.ST_NOEXEC == 0 {
		t.Errorf("mounted %+v", fsInfo)
	}
	write(t, filepath.Join(path, "x"), "x")
	_, err = s.Acquire(ctx, tmpfs, "r2", nil)
	must(t, err)
	if got := read(t, filepath.Join(path, "x")); got != "x" {
		t.Errorf("the second user sees %q", got)
	}
	must(t, s.Release(ctx, "r1"))
	if _, err := os.Stat(filepath.Join(path, "x")); err != nil {
		t.Errorf("unmounted under its user: %v", err)
	}
	must(t, s.Release(ctx, "r2"))
	if _, err := os.Stat(filepath.Join(path, "x")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("still mounted after the last user: %v", err)
	}

	device := t.TempDir()
	write(t, filepath.Join(device, "theirs"), "keep me")
	bind := holdfast.Volume{Name: "bound", DriverOpts: map[string]string{"type": "none", "o": "bind,ro", "device": device}}
	path, err = s.Ensure(ctx, bind, nil)
	must(t, err)
	if got := read(t, filepath.Join(path, "theirs")); got != "keep me" {
		t.Errorf("got %q", got)
	}
	if err := os.WriteFile(filepath.Join(path, "mine"), nil, 0o600); !errors.Is(err, unix.EROFS) {
		t.Errorf("write to o=ro: %v", err)
	}
	must(t, s.Remove(ctx, "bound"))
	if got := read(t, filepath.Join(device, "theirs")); got != "keep me" {
		t.Errorf("removing the volume emptied the device: %q", got)
	}
}

// Removing a volume does not touch file systems that others mounted in it.
func TestShareServer(t *testing.T) {
	for _, tt := range []struct{ fsType, device, o, want string }{
		{"cifs", "//192.0.2.7/films", "username=ann", "username=ann,addr=192.0.2.7"},
		{"cifs", "//nas/films", "username=ann,addr=192.0.2.7", "username=ann,addr=192.0.2.7"},
		{"cifs", "//nas/films", "ip=192.0.2.7", "ip=192.0.2.7"},
		{"nfs", ":/films", "addr=192.0.2.7", "addr=192.0.2.7"},
	} {
		m, err := parseOptions(holdfast.Volume{DriverOpts: map[string]string{"type": tt.fsType, "device": tt.device, "o": tt.o}})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := m.resolved(t.Context()); err != nil || got != tt.want {
			t.Errorf("%s %s with %s: %q, %v; want %q", tt.fsType, tt.device, tt.o, got, err, tt.want)
		}
	}
}

func TestRemoveNeverCrossesAMount(t *testing.T) {
	testenv.Root(t)
	s := open(t)
	path, err := s.Ensure(ctx, holdfast.Volume{Name: "v"}, nil)
	must(t, err)
	theirs := t.TempDir()
	write(t, filepath.Join(theirs, "file"), "keep me")
	must(t, os.Mkdir(filepath.Join(path, "sub"), 0o755))
	must(t, unix.Mount(theirs, filepath.Join(path, "sub"), "", unix.MS_BIND, ""))
	if err := s.Remove(ctx, "v"); err == nil {
		t.Error("removed")
	}
	if got := read(t, filepath.Join(theirs, "file")); got != "keep me" {
		t.Errorf("got %q", got)
	}
}

func TestSubpath(t *testing.T) {
	testenv.Root(t)
	s := open(t)
	path, err := s.Acquire(ctx, holdfast.Volume{Name: "v"}, "r", nil)
	must(t, err)
	write(t, filepath.Join(path, "a/b/file"), "inside")
	secret := filepath.Join(t.TempDir(), "secret")
	write(t, secret, "outside")
	must(t, os.Symlink(filepath.Dir(secret), filepath.Join(path, "escape")))
	must(t, os.Symlink("/a/b", filepath.Join(path, "absolute")))

	dir, err := s.Subpath(ctx, "v", "r", "a/b")
	must(t, err)
	file, err := s.Subpath(ctx, "v", "r", "absolute/file")
	must(t, err)
	if got := read(t, filepath.Join(dir, "file")) + read(t, file); got != "insideinside" {
		t.Errorf("got %q", got)
	}
	for _, sub := range []string{"escape", "escape/secret", "../../../../../../.." + secret, "missing", "a/b/file/x"} {
		_, err := s.Subpath(ctx, "v", "r", sub)
		isKind(t, sub, err, holdfast.ErrNotFound)
	}
	again, err := s.Subpath(ctx, "v", "r", "a/b")
	must(t, err)
	if again != dir {
		t.Errorf("paths %s, %s", dir, again)
	}
	must(t, s.Release(ctx, "r"))
	if got := read(t, filepath.Join(path, "a/b/file")); got != "inside" {
		t.Errorf("releasing a subpath emptied it: %q", got)
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("still there: %v", err)
	}
	must(t, s.Remove(ctx, "v"))
}

func TestBindSource(t *testing.T) {
	dir := t.TempDir()
	isKind(t, "missing", BindSource(filepath.Join(dir, "a"), "/a", false), holdfast.ErrNotFound)
	isKind(t, "relative", BindSource("a", "/a", true), holdfast.ErrInvalid)
	must(t, BindSource(filepath.Join(dir, "a/b"), "/b", true))
	must(t, BindSource(filepath.Join(dir, "a/b"), "/b", false))
	write(t, filepath.Join(dir, "file"), "x")
	must(t, BindSource(filepath.Join(dir, "file"), "/file", false))
}

// A path that looks like a file or socket is not created as a directory.
func TestBindSourceIsNoDirectory(t *testing.T) {
	dir := t.TempDir()
	for source, target := range map[string]string{
		"docker.sock": "/var/run/docker.sock", "nginx.conf": "/etc/nginx/nginx.conf", ".env": "/app/.env", "app.db": "/data/a.db",
	} {
		isKind(t, source, BindSource(filepath.Join(dir, source), target, true), holdfast.ErrNotFound)
	}
	for source, target := range map[string]string{
		"conf.d": "/etc/nginx/conf.d", "app.data": "/app.data", ".config": "/root/.config", "site.php": "/var/www", "v1.2": "/opt/v1.2",
	} {
		must(t, BindSource(filepath.Join(dir, source), target, true))
	}
	for _, path := range []string{
		"/run/dbus/system_bus_socket", "/var/run/dbus/system_bus_socket", "/run/user/1000/bus", "/run/user/1000/pulse/native", "/tmp/.X11-unix/X0",
	} {
		if !isSocket(path) || isSocket(filepath.Dir(path)) {
			t.Errorf("%s is a socket, and its directory is none", path)
		}
	}
}
