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

// Content is what a file holds: Bytes of a small one, an open File of a large one.
type Content struct {
	Bytes []byte
	File  *os.File
	FD    int // of File
	// Warm is until when all of File counts as in memory, by the clock of those who send it.
	Warm atomic.Int64

	file *File
	at   int // in the cache
}

// Content returns f's content, or nil when Load must be called first. It does not block.
func (f *File) Content() *Content {
	c := f.content.Load()
	if c != nil && !f.used.Load() {
		f.used.Store(true)
	}
	return c
}

// Load returns f's content and keeps it. It reads from the disk.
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

// open opens f beneath the site's folder: no link is followed, be it in the middle of the path.
func (f *File) open() (*os.File, error) {
	fd, err := openat.Open(int(f.site.dir.Fd()), f.name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK,
		unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS|unix.RESOLVE_NO_MAGICLINKS|unix.RESOLVE_NO_XDEV)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), f.name)
	info, err := file.Stat()
	if err == nil && (!info.Mode().IsRegular() || info.Size() != f.Size) {
		err = fmt.Errorf("it is not the file of %d bytes that the site lists", f.Size)
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// Body returns what reads the answer's body. It reads from the disk.
func (a *Answer) Body() (io.ReadCloser, error) {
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

// Cache bounds what all sites of a gateway keep: bytes in memory and open files. Safe for concurrent use.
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

// put keeps c as the content of f, unless there is one already, and returns what there is.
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

// makeRoomLocked lets go of content that was not used since the hand was there last, until c fits.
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

// removeLocked forgets c. An open file is closed when nobody sends from it any more.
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
