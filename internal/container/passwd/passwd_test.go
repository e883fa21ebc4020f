//go:build linux

package passwd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func openRoot(t testing.TB) (int, string) {
	t.Helper()
	dir := t.TempDir()
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	if err := os.Mkdir(filepath.Join(dir, "etc"), 0o755); err != nil {
		t.Fatal(err)
	}
	return fd, dir
}

func TestLookup(t *testing.T) {
	root, dir := openRoot(t)
	files := map[string]string{
		"etc/passwd": "root:x:0:0:root:/root:/bin/sh\nbroken\nneg:x:-1:0::/:\napp:x:1000:1001::/data:/bin/sh\n1234:x:5:6::/odd:\nshort:x:7:8\n",
		"etc/group":  "root:x:0:\napp:x:1001:\nextra:x:2000:app,other\nmore:x:2001:app\nbare:x:2002\n",
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		who   string
		extra []string
		want  User
	}{
		{"app", nil, User{UID: 1000, GID: 1001, Groups: []uint32{2000, 2001}, Home: "/data"}},
		{"1000", nil, User{UID: 1000, GID: 1001, Groups: []uint32{2000, 2001}, Home: "/data"}},
		{"app:extra", nil, User{UID: 1000, GID: 2000, Home: "/data"}},
		{"app:7", []string{"more", "9", "more"}, User{UID: 1000, GID: 7, Groups: []uint32{9, 2001}, Home: "/data"}},
		{"7", nil, User{UID: 7, GID: 8, Home: "/"}}, // not group 0
		{"short:bare", nil, User{UID: 7, GID: 2002, Home: "/"}},
		{"4444", nil, User{UID: 4444, Home: "/"}},
		{"1234", nil, User{UID: 5, GID: 6, Home: "/odd"}},
	} {
		got, err := Lookup(root, tc.who, tc.extra)
		if err != nil || fmt.Sprint(got) != fmt.Sprint(tc.want) {
			t.Errorf("%s: %+v, %v, want %+v", tc.who, got, err, tc.want)
		}
	}
	for _, who := range []string{"nobody", "app:nobody", "neg", "-1", "99999999999", ""} {
		if _, err := Lookup(root, who, nil); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%q: %v", who, err)
		}
	}
}

// TestPasswdMustBeRegularFile checks that an image cannot block the runtime with a special file at
// /etc/passwd.
func TestPasswdMustBeRegularFile(t *testing.T) {
	root, dir := openRoot(t)
	passwd := filepath.Join(dir, "etc/passwd")
	if err := unix.Mkfifo(passwd, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := Lookup(root, "app", nil); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a pipe: %v", err)
	}
	if err := os.Remove(passwd); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/etc/passwd", passwd); err != nil { // inside the root, a symlink loop
		t.Fatal(err)
	}
	if _, err := Lookup(root, "root", nil); err == nil {
		t.Error("a link led out of the root")
	}
}

func FuzzPasswd(f *testing.F) {
	f.Add("root:x:0:0:root:/root:/bin/sh\n", "app")
	f.Add("app:x:1:2:::\n::::::\n:::", "app:app")
	f.Add(strings.Repeat("a:", 100_000), "a")
	root, dir := openRoot(f)
	f.Fuzz(func(t *testing.T, text, who string) {
		for _, name := range []string{"passwd", "group"} {
			if err := os.WriteFile(filepath.Join(dir, "etc", name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		u, err := Lookup(root, who, nil)
		if err == nil && (int32(u.UID) < 0 || int32(u.GID) < 0) {
			t.Errorf("%+v", u)
		}
	})
}
