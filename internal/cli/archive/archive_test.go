package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestUnpackStaysInside: names and links of a tar that want out of the directory do not get out.
func TestUnpackStaysInside(t *testing.T) {
	for name, headers := range map[string][]tar.Header{
		"dots":          {{Name: "../../out", Typeflag: tar.TypeReg}},
		"absolute":      {{Name: "/out", Typeflag: tar.TypeReg}},
		"through link":  {{Name: "link", Typeflag: tar.TypeSymlink, Linkname: ".."}, {Name: "link/out", Typeflag: tar.TypeReg}},
		"through abs":   {{Name: "link", Typeflag: tar.TypeSymlink, Linkname: "/tmp"}, {Name: "link/holdfast-test-out", Typeflag: tar.TypeReg}},
		"hard link out": {{Name: "hard", Typeflag: tar.TypeLink, Linkname: "../secret"}},
	} {
		parent := t.TempDir()
		dir := filepath.Join(parent, "dir")
		if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(parent, "secret"), []byte("s"), 0o600)); err != nil {
			t.Fatal(err)
		}
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for i := range headers {
			if err := w.WriteHeader(&headers[i]); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		_ = Unpack(&b, dir, "") // an error is as good as a file inside
		if _, err := os.Lstat(filepath.Join(parent, "out")); err == nil {
			t.Errorf("%s: a file was written outside", name)
		}
		if _, err := os.Lstat("/tmp/holdfast-test-out"); err == nil {
			t.Errorf("%s: a file was written to /tmp", name)
		}
		if data, err := os.ReadFile(filepath.Join(dir, "hard")); err == nil && string(data) == "s" {
			t.Errorf("%s: a file from outside was linked in", name)
		}
	}
}

func TestUnpackingStaysInTheCopiedDirectory(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range []tar.Header{{Name: ".bashrc/file"}, {Name: "logs/up", Typeflag: tar.TypeSymlink, Linkname: ".."}, {Name: "logs/up/.bashrc"}} {
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	err := Unpack(&b, dir, "logs")
	if entries, _ := os.ReadDir(dir); err == nil || len(entries) != 1 {
		t.Errorf("error %v, and the directory has %v", err, entries)
	}
}
