// Package static serves the files of static sites: path lookup, caching headers, conditional
// requests and ranges. Computing a response is pure and needs no I/O; only Load reads file content.
//
// A site is the list of files in its image, so a path cannot refer to anything else. Files are
// opened beneath the site's directory and never through a symbolic link.
//
// May import only package holdfast, the openat helper in sys, the standard library and
// golang.org/x/sys.
package static

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Site is the files of one release, ready to be served. Safe for concurrent use.
type Site struct {
	dir      *os.File
	cache    *Cache
	files    map[string]*File // by decoded request path; directories end with "/"
	dirs     map[string]bool  // directories that have an index, without their "/"
	fallback *File
	notFound *File
}

// Open opens the site that was unpacked to dir. It returns ErrNotFound if spec names a file that
// the site lacks. Content is cached in cache.
func Open(dir string, spec holdfast.Static, cache *Cache) (*Site, error) {
	data, err := os.ReadFile(filepath.Join(dir, holdfast.SiteManifest))
	if err != nil {
		return nil, fmt.Errorf("read list of files: %w", err)
	}
	var list holdfast.Site
	if err := json.Unmarshal(data, &list); err != nil {
		return nil, fmt.Errorf("read list of files: %w", err)
	}
	s := &Site{cache: cache, files: make(map[string]*File, len(list.Files)), dirs: map[string]bool{}}
	if err := s.fill(list.Files, spec); err != nil {
		return nil, err
	}
	fd, err := unix.Open(filepath.Join(dir, holdfast.SiteFiles), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open site directory: %w", err)
	}
	s.dir = os.NewFile(uintptr(fd), dir)
	return s, nil
}

// Close releases the site's resources. Files that are being sent stay open until they finish.
func (s *Site) Close() {
	for _, f := range s.files {
		for _, g := range append([]*File{f}, f.codings()...) {
			s.cache.drop(g)
		}
	}
	s.dir.Close()
}

func (s *Site) fill(list []holdfast.SiteFile, spec holdfast.Static) error {
	rules, err := newRules(spec.Cache)
	if err != nil {
		return err
	}
	for i := range list {
		if f := &list[i]; !Hidden(f.Path) {
			s.files["/"+f.Path] = newFile(s, f, rules)
		}
	}
	if spec.Precompressed {
		s.pairCodings()
	}
	s.index(spec.Index)
	if s.fallback, err = s.named(spec.Fallback); err != nil {
		return err
	}
	if s.notFound, err = s.named(spec.NotFound); err != nil {
		return err
	}
	for _, f := range s.files {
		f.finish()
	}
	return nil
}

// pairCodings registers x.br, x.zst and x.gz as encodings of x, if x exists.
func (s *Site) pairCodings() {
	for name, f := range s.files {
		for c, suffix := range suffixes {
			if other := s.files[name+suffix]; other != nil {
				f.coded[c] = other.as(f, codingNames[c])
			}
		}
	}
}

// index maps each directory to the first of names that it contains.
func (s *Site) index(names []string) {
	dirs := map[string]bool{}
	for name := range s.files {
		dirs[path.Dir(name)] = true
	}
	for dir := range dirs {
		for _, name := range names {
			if f := s.files[path.Join(dir, name)]; f != nil {
				s.files[strings.TrimSuffix(dir, "/")+"/"] = f
				s.dirs[dir] = true
				break
			}
		}
	}
}

func (s *Site) named(name string) (*File, error) {
	if name == "" {
		return nil, nil
	}
	f := s.files["/"+strings.TrimPrefix(path.Clean(name), "/")]
	if f == nil {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "the site has no file %s", name)
	}
	return f, nil
}

// Hidden reports whether a path has a segment that starts with a dot. Such paths are not served,
// except .well-known (RFC 8615).
func Hidden(name string) bool {
	for segment := range strings.SplitSeq(name, "/") {
		if strings.HasPrefix(segment, ".") && segment != ".well-known" {
			return true
		}
	}
	return false
}
