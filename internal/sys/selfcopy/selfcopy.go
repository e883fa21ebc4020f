// Package selfcopy keeps a copy of the running binary for containers, so that they never see the installed one.
//
// May import only sys/durable and the standard library.
package selfcopy

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// File is the copy at Path. It is safe for concurrent use within one process.
type File struct {
	Path string
	mu   sync.Mutex
}

// Update replaces the copy if it is missing or from another build. Running containers keep the previous one.
func (f *File) Update() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer self.Close()
	want, err := self.Stat()
	if err != nil {
		return err
	}
	if has, err := os.Stat(f.Path); err == nil && has.Size() == want.Size() && has.ModTime().Equal(want.ModTime()) {
		return nil
	}
	tmp, err := os.OpenFile(f.Path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700)
	if err != nil {
		return err
	}
	_, err = io.Copy(tmp, self)
	if err = errors.Join(err, tmp.Chmod(0o755), tmp.Close(), os.Chtimes(tmp.Name(), time.Time{}, want.ModTime())); err != nil {
		return fmt.Errorf("copy the binary to %s: %w", filepath.Dir(f.Path), errors.Join(err, os.Remove(tmp.Name())))
	}
	return durable.Rename(tmp.Name(), f.Path)
}
