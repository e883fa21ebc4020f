package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func check(t testing.TB, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestRoundTrip(t *testing.T) {
	project, rootfs, out, released := t.TempDir(), t.TempDir(), t.TempDir(), time.Unix(1e9, 0)
	t.Chdir(project)
	check(t, os.MkdirAll("v1/empty", 0o755), os.Symlink("v1", "site"), os.Symlink("/etc/passwd", "v1/link"))
	for name, mode := range map[string]fs.FileMode{"page": 0o664, "run": 0o775 | fs.ModeSetuid, "key": 0o600} {
		check(t, os.WriteFile("v1/"+name, []byte(name), 0), os.Chmod("v1/"+name, mode))
	}
	packed, err := Pack(project, project+"/site")
	check(t, err, os.Chtimes("v1/page", released, released), os.Chmod("v1/page", 0o644))
	if again, err := Pack(project, project+"/site"); !bytes.Equal(packed, again) {
		t.Errorf("another time and umask changed the bundle (%v)", err)
	}
	image, key, err := Image(packed)
	if bytes.Contains(image, packed[:32]) {
		t.Error("the image is not encrypted")
	}
	check(t, err, os.WriteFile(filepath.Join(rootfs, imageFile), image[512:][:len(packed)], 0o600), UnpackImage(rootfs, key, out, released))
	for name, want := range map[string]fs.FileMode{"page": 0o644, "run": 0o755, "key": 0o600, "empty": fs.ModeDir | 0o755, "link": fs.ModeSymlink | 0o777} {
		info, err := os.Lstat(filepath.Join(out, Content, name))
		check(t, err)
		if info.Mode() != want || want.IsRegular() && (!info.ModTime().Equal(released) || info.Size() != int64(len(name))) {
			t.Errorf("got %s, want mode %s", fs.FormatFileInfo(info), want)
		}
	}
	check(t, os.Truncate("v1/page", maxBytes+1))
	for source, want := range map[string]string{"/site/link": "outside the project", "/site": "more than 128 MiB"} {
		if _, err := Pack(project, project+source); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("pack %s: %v, want %q", source, err, want)
		}
	}
}

// No bundle creates anything beside Content, a device, a set-user-ID file, or a link in the place of Content.
func FuzzUnpack(f *testing.F) {
	top := tar.Header{Name: Content, Typeflag: tar.TypeDir, Mode: 0o755}
	for _, entries := range [][]tar.Header{
		{{Name: Content, Typeflag: tar.TypeSymlink, Linkname: "/"}},
		{{Name: Content, Typeflag: tar.TypeChar}},
		{{Name: Content, Mode: 0o4755}},
		{top, {Name: "content/../x"}},
		{top, {Name: "content/up", Typeflag: tar.TypeSymlink, Linkname: ".."}, {Name: "content/up/x"}},
		{top, {Name: "content/x", Typeflag: tar.TypeSymlink, Linkname: "../x"}, {Name: "content/x"}},
	} {
		var seed bytes.Buffer
		w := tar.NewWriter(&seed)
		for _, h := range entries {
			check(f, w.WriteHeader(&h))
		}
		f.Add(seed.Bytes())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var packed bytes.Buffer
		w, dir := gzip.NewWriter(&packed), t.TempDir()
		_, err := w.Write(data)
		check(t, err, w.Close())
		_ = Unpack(&packed, dir, time.Time{})
		entries, err := os.ReadDir(dir)
		check(t, err)
		for _, e := range entries {
			if info, err := e.Info(); err != nil || e.Name() != Content || info.Mode()&^(fs.ModePerm|fs.ModeDir) != 0 {
				t.Errorf("created %v (%v)", e, err)
			}
		}
	})
}
