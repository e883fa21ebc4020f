package build

import (
	"archive/tar"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// site builds an image from a directory of static files. The tag depends on names and contents, not
// timestamps, so a fresh checkout gives the same tag.
func (b *builder) site(repo string, src holdfast.SiteSource) (res Result, err error) {
	root, err := os.OpenRoot(src.Dir)
	if err != nil {
		return Result{}, holdfast.Errorf(holdfast.ErrInvalid, "open static site directory: %w", err)
	}
	defer root.Close()
	var list holdfast.Site
	pack := func(w io.Writer) (err error) {
		if list, err = writeSite(w, root); err != nil {
			return fmt.Errorf("pack static site %s: %w", src.Dir, err)
		}
		return nil
	}
	err = withLayer(b.CacheDir, pack, func(l layer) error {
		res, err = b.cached(repo, siteKey(list, b.arch()), func(path string) error { return writeLayout(path, b.arch(), v1.Config{}, l) })
		return err
	})
	return res, err
}

func siteKey(list holdfast.Site, arch string) string {
	inputs := []any{"site", arch}
	for _, f := range list.Files {
		inputs = append(inputs, f.Path, f.Digest)
	}
	return key(inputs...)
}

// writeSite writes the layer of a site and returns its list of files, which is the layer's last entry.
func writeSite(w io.Writer, root *os.Root) (holdfast.Site, error) {
	p := sitePacker{tar: tar.NewWriter(w), root: root}
	if err := fs.WalkDir(root.FS(), ".", p.visit); err != nil {
		return holdfast.Site{}, err
	}
	if len(p.list.Files) == 0 {
		return holdfast.Site{}, holdfast.Errorf(holdfast.ErrInvalid, "the directory has no files that can be served")
	}
	data, err := json.Marshal(p.list)
	if err != nil {
		return holdfast.Site{}, err
	}
	if err := writeEntry(p.tar, holdfast.SiteManifest, data); err != nil {
		return holdfast.Site{}, err
	}
	return p.list, p.tar.Close()
}

type sitePacker struct {
	tar  *tar.Writer
	root *os.Root
	list holdfast.Site
}

// visit packs one file or directory. It skips names that start with a dot, except .well-known. A
// symlink to a file within the directory is packed as that file.
func (p *sitePacker) visit(name string, d fs.DirEntry, err error) error {
	switch {
	case err != nil:
		return err
	case name != "." && strings.HasPrefix(d.Name(), ".") && d.Name() != ".well-known":
		if d.IsDir() {
			return fs.SkipDir
		}
		return nil
	case d.IsDir():
		return p.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: path.Join(holdfast.SiteFiles, name) + "/", Mode: 0o755})
	}
	info, err := p.root.Stat(name) // follows symlinks, but only within the root
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s is neither a file nor a directory: remove it, or replace it with the actual files", name)
	}
	return p.file(name, info)
}

func (p *sitePacker) file(name string, info fs.FileInfo) error {
	f, err := p.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	modified := info.ModTime().UTC().Truncate(time.Second)
	err = p.tar.WriteHeader(&tar.Header{
		Name: path.Join(holdfast.SiteFiles, name), Mode: 0o644, Size: info.Size(), ModTime: modified,
	})
	if err != nil {
		return err
	}
	h := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(p.tar, h), f, info.Size()); err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	if n, err := io.Copy(io.Discard, f); n > 0 || err != nil {
		return holdfast.Errorf(holdfast.ErrConflict, "%s grew while it was being read: try again", name)
	}
	p.list.Files = append(p.list.Files, holdfast.SiteFile{
		Path: name, Size: info.Size(), Digest: hex.EncodeToString(h.Sum(nil)), Modified: modified,
	})
	return nil
}
