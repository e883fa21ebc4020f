package volume

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestPackSkipsSocketsAndTheirHardLinks(t *testing.T) {
	dir := t.TempDir()
	must(t, unix.Mknod(dir+"/a", unix.S_IFSOCK|0o600, 0))
	must(t, os.Link(dir+"/a", dir+"/b"))
	var packed bytes.Buffer
	must(t, Pack(t.Context(), dir, &packed))
	for r := tar.NewReader(&packed); ; {
		h, err := r.Next()
		if err == io.EOF {
			return
		}
		must(t, err)
		if h.Typeflag != tar.TypeDir {
			t.Errorf("the archive contains %s", h.Name)
		}
	}
}
