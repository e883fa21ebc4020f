package static

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/openat"
)

// InMemory is the size up to which a file's content is kept in memory; larger ones are sent from the page cache.
const InMemory = 64 << 10

// Content is a file's content: Bytes for a small file, an open File for a large one.
type Content struct {
	Bytes []byte
	File  *os.File
	FD    int // of File
	// Warm is the time until which all of File is assumed to be in the page cache, on the sender's
	// clock.
	Warm atomic.Int64

	file *File
	at   int // index in the cache
}

// Content returns f's content, or nil when Load must be called first. It does not block.
func (f *File) Content() *Content {
	c := f.content.Load()
	if c != nil && !f.used.Load() {
		f.used.Store(true)
	}
	return c
}

// Load returns f's content and caches it. It may read from disk.
func (f *File) Load() (*Content, error) {
	if c := f.Content(); c != nil {
		return c, nil
	}
	file, err := f.open()
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", f.name, err)
	}
	c := &Content{File: file, FD: int(file.Fd()), file: f}
	if f.Size <= InMemory {
		defer file.Close()
		c.File, c.Bytes = nil, make([]byte, f.Size)
		if _, err := io.ReadFull(file, c.Bytes); err != nil {
			return nil, fmt.Errorf("read %s: %w", f.name, err)
		}
	}
	return f.site.cache.put(f, c), nil
}

// open opens f beneath the site's directory without following symbolic links in any path component.
func (f *File) open() (*os.File, error) {
	fd, err := openat.Open(int(f.site.dir.Fd()), f.name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK,
		unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS|unix.RESOLVE_NO_MAGICLINKS|unix.RESOLVE_NO_XDEV)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), f.name)
	info, err := file.Stat()
	if err == nil && (!info.Mode().IsRegular() || info.Size() != f.Size) {
		err = fmt.Errorf("the file does not match the %d bytes in the site's file list", f.Size)
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// Body returns a reader of the response body. It may read from disk.
func (a *Response) Body() (io.ReadCloser, error) {
	switch {
	case a.Head:
		return http.NoBody, nil
	case a.File == nil:
		return io.NopCloser(strings.NewReader(a.Text)), nil
	}
	c, err := a.File.Load()
	if err != nil {
		return nil, err
	}
	var from io.ReaderAt = c.File
	if c.File == nil {
		from = bytes.NewReader(c.Bytes)
	}
	if a.Whole() {
		return io.NopCloser(io.NewSectionReader(from, 0, a.Length)), nil
	}
	var parts []io.Reader
	for _, p := range a.Parts {
		parts = append(parts, strings.NewReader(p.Text), io.NewSectionReader(from, p.From, p.To-p.From))
	}
	return io.NopCloser(io.MultiReader(parts...)), nil
}

// Cache limits the memory and open files used by all sites of a gateway. Safe for concurrent use.
type Cache struct {
	maxBytes int64
	maxFiles int

	mu    sync.Mutex
	kept  []*Content
	hand  int
	bytes int64
	files int
}

// Bounds of a Cache.
const (
	cacheBytes = 128 << 20
	cacheFiles = 1024
)

// NewCache returns an empty cache.
func NewCache() *Cache { return &Cache{maxBytes: cacheBytes, maxFiles: cacheFiles} }

// put caches c as f's content unless f already has some, and returns the cached content.
func (k *Cache) put(f *File, c *Content) *Content {
	k.mu.Lock()
	defer k.mu.Unlock()
	if had := f.content.Load(); had != nil {
		if c.File != nil {
			c.File.Close()
		}
		return had
	}
	k.makeRoomLocked(c)
	c.at = len(k.kept)
	k.kept = append(k.kept, c)
	k.countLocked(c, 1)
	f.used.Store(true)
	f.content.Store(c)
	return c
}

func (k *Cache) countLocked(c *Content, by int) {
	k.bytes += int64(by) * int64(len(c.Bytes))
	if c.File != nil {
		k.files += by
	}
}

// makeRoomLocked evicts content with the clock algorithm until c fits.
func (k *Cache) makeRoomLocked(c *Content) {
	for len(k.kept) > 0 && (k.bytes+int64(len(c.Bytes)) > k.maxBytes || c.File != nil && k.files >= k.maxFiles) {
		if k.hand >= len(k.kept) {
			k.hand = 0
		}
		old := k.kept[k.hand]
		if old.file.used.Swap(false) {
			k.hand++
			continue
		}
		k.removeLocked(old)
	}
}

// removeLocked evicts c. An open file is closed once it is no longer referenced.
func (k *Cache) removeLocked(c *Content) {
	last := k.kept[len(k.kept)-1]
	k.kept[c.at], last.at = last, c.at
	k.kept = k.kept[:len(k.kept)-1]
	k.countLocked(c, -1)
	c.file.content.Store(nil)
}

// drop forgets the content of f.
func (k *Cache) drop(f *File) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if c := f.content.Load(); c != nil {
		k.removeLocked(c)
	}
}
