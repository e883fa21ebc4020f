//go:build linux

package oci

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// FuzzLookup checks that any passwd and group files yield either a user or an error with a kind.
func FuzzLookup(f *testing.F) {
	f.Add("root:x:0:0:root:/root:/bin/sh\napp:x:1000:1001::/:/bin/sh\n", "extra:x:2000:app\n", "app:extra", "extra")
	f.Add("a:b:c\n:::\napp:x:99999999999:1::\n", "\x00:x:-1:", "app", "2000")
	f.Fuzz(func(t *testing.T, passwd, group, user, more string) {
		root := t.TempDir()
		if err := os.Mkdir(filepath.Join(root, "etc"), 0o755); err != nil {
			t.Fatal(err)
		}
		for name, text := range map[string]string{"etc/passwd": passwd, "etc/group": group} {
			if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		u, err := lookup(root, user, []string{more})
		if err != nil && holdfast.KindOf(err) == nil {
			t.Errorf("error of no kind: %v", err)
		}
		if err == nil && (int32(u.UID) < 0 || int32(u.GID) < 0) {
			t.Errorf("%+v", u)
		}
	})
}
