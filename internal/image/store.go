package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/internal/sys/filelock"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Options configures a Store. The zero value is valid.
type Options struct {
	Log *slog.Logger // nil discards
	// Platform of the images that are run; default: this machine's.
	Platform v1.Platform
	// PlainDirs unpacks to directories even where the kernel mounts EROFS files.
	PlainDirs bool
	// NoUnpack stores images only to push, export and inspect them. That needs neither root nor Linux.
	NoUnpack bool
	// Parallel is how many layers of one image are downloaded at a time; default 4.
	Parallel int
	// Attempts is the maximum number of tries per layer download; default 5.
	Attempts int
	// Backoff is the wait before the second attempt, and doubles after each; default 300ms.
	Backoff time.Duration
	// Stall is how long a download may receive nothing before it is aborted; default 30s.
	Stall time.Duration
	// Grace is how long unreferenced blobs are kept for unfinished pushes and pulls; default 1h.
	Grace     time.Duration
	Transport http.RoundTripper // to registries; default: http.DefaultTransport
	Now       func() time.Time  // default time.Now
}

func (o Options) withDefaults() Options {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Platform.OS == "" {
		o.Platform = v1.Platform{OS: "linux", Architecture: runtime.GOARCH}
	}
	o.Parallel = cmp.Or(o.Parallel, 4)
	o.Attempts = cmp.Or(o.Attempts, 5)
	o.Backoff = cmp.Or(o.Backoff, 300*time.Millisecond)
	o.Stall = cmp.Or(o.Stall, 30*time.Second)
	o.Grace = cmp.Or(o.Grace, time.Hour)
	if o.Transport == nil {
		o.Transport = http.DefaultTransport
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return o
}

// Store is a node's image store. Only one process may have it open. It is safe for concurrent use.
type Store struct {
	dir   string
	opt   Options
	plain bool
	locks keyLocks

	mu     sync.Mutex // guards the fields below; held during index writes and garbage collection, but not downloads
	idx    index
	leases map[string]int // pin counts of digests and root file systems

	lock *os.File
}

// Directories of a store.
const (
	blobDir    = "blobs/sha256"
	partialDir = "partial" // interrupted downloads, by digest
	rootfsDir  = "rootfs"
	uploadDir  = "uploads"
	tmpDir     = "tmp"
)

// Open opens the store in dir, creating it if necessary. It returns ErrConflict if another process
// has it open.
func Open(dir string, opt Options) (*Store, error) {
	s := &Store{dir: dir, opt: opt.withDefaults(), leases: map[string]int{}}
	if err := s.open(); err != nil {
		return nil, fmt.Errorf("open image store %s: %w", dir, err)
	}
	return s, nil
}

func (s *Store) open() error {
	if err := s.lockDir(); err != nil {
		return err
	}
	// Remove temporary files left by a crash.
	for _, stale := range []string{tmpDir, uploadDir} {
		if err := os.RemoveAll(s.path(stale)); err != nil {
			return err
		}
	}
	for _, sub := range []string{blobDir, partialDir, rootfsDir, uploadDir, tmpDir} {
		if err := os.MkdirAll(s.path(sub), 0o700); err != nil {
			return err
		}
	}
	var err error
	if s.idx, err = readIndex(s.path(indexFile)); err != nil {
		return err
	}
	s.plain, err = s.probe()
	return err
}

// probe reports whether root file systems must be plain directories. That depends on both the
// kernel and the underlying file system.
func (s *Store) probe() (plain bool, err error) {
	if s.opt.PlainDirs || s.opt.NoUnpack {
		return true, nil
	}
	err = probeEROFS(s.path(tmpDir))
	switch {
	case errors.Is(err, holdfast.ErrUnsupported):
		s.opt.Log.Info("images are unpacked to plain directories", "reason", err)
		return true, nil
	case isFull(err): // cannot probe; keep the existing format
		for _, rec := range s.idx.Images {
			return strings.HasSuffix(rec.Rootfs, plainSuffix), nil
		}
	}
	return false, err
}

func (s *Store) lockDir() error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(s.path("lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if err := filelock.TryLock(f); err != nil {
		f.Close()
		return holdfast.Errorf(holdfast.ErrConflict, "another process has it open")
	}
	s.lock = f
	return nil
}

// Close releases the store's lock. All other calls must have returned.
func (s *Store) Close() error { return s.lock.Close() }

func (s *Store) path(parts ...string) string {
	return filepath.Join(append([]string{s.dir}, parts...)...)
}

// Pin protects the image with the given digest from garbage collection until release is called. It
// covers the time between choosing an image for a container and Prune's keep function knowing about
// it.
func (s *Store) Pin(digest string) (release func()) {
	return s.pin(digest)
}

// pin protects the named blobs and root file systems from garbage collection.
func (s *Store) pin(names ...string) (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		s.leases[name]++
	}
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, name := range names {
			if s.leases[name]--; s.leases[name] == 0 {
				delete(s.leases, name)
			}
		}
	})
}

// keyLocks is a set of mutexes by key, with cancelable waiting.
type keyLocks struct {
	held sync.Map // by key, a channel that is closed on unlock
}

// lock blocks until it acquires the lock for key or ctx is done. If it has to wait, it first calls
// waiting, which may be nil.
func (k *keyLocks) lock(ctx context.Context, key string, waiting func()) (unlock func(), err error) {
	released := make(chan struct{})
	for first := true; ; first = false {
		other, taken := k.held.LoadOrStore(key, released)
		if !taken {
			return func() {
				k.held.Delete(key)
				close(released)
			}, nil
		}
		if first && waiting != nil {
			waiting()
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
