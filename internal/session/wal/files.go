package wal

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// Files performs the file operations that a log and its snapshots depend on. The zero value is ready to use.
type Files struct {
	// Inject, unless nil, is called before each operation, from any goroutine. If it returns an error the operation fails with it; a
	// write does so after half of its bytes.
	Inject func(op, path string) error
}

func (s Files) do(op, path string, f func() error) error {
	if s.Inject != nil {
		if err := s.Inject(op, path); err != nil {
			return &fs.PathError{Op: op, Path: path, Err: err}
		}
	}
	return f()
}

// MkdirAll creates dir and its missing parents, and syncs the directories that hold them.
func (s Files) MkdirAll(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		if err := s.MkdirAll(parent); err != nil {
			return err
		}
	}
	if err := s.do("mkdir", dir, func() error { return os.MkdirAll(dir, 0o700) }); err != nil {
		return err
	}
	return s.SyncDir(parent)
}

// Create creates or truncates a file that only its owner may read.
func (s Files) Create(path string) (f *os.File, err error) {
	err = s.do("create", path, func() error {
		f, err = os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_TRUNC, 0o600)
		return err
	})
	return f, err
}

// Trickle is durable.Trickle.
func (s Files) Trickle(f *os.File) io.Writer { return s.writer(f, durable.Trickle(f)) }

func (s Files) writeAt(f *os.File, p []byte, at int64) error {
	_, err := s.writer(f, io.NewOffsetWriter(f, at)).Write(p)
	return err
}

func (s Files) writer(f *os.File, w io.Writer) io.Writer {
	if s.Inject == nil {
		return w
	}
	return injectedWriter{s, f.Name(), w}
}

type injectedWriter struct {
	files Files
	path  string
	to    io.Writer
}

func (w injectedWriter) Write(p []byte) (int, error) {
	if injected := w.files.Inject("write", w.path); injected != nil {
		n, err := w.to.Write(p[:len(p)/2])
		return n, errors.Join(injected, err)
	}
	return w.to.Write(p)
}

// Sync waits until the data and the size of f are on the disk.
func (s Files) Sync(f *os.File) error {
	return s.do("sync", f.Name(), func() error { return unix.Fdatasync(int(f.Fd())) })
}

// Rename is os.Rename.
func (s Files) Rename(from, to string) error {
	return s.do("rename", from, func() error { return os.Rename(from, to) })
}

// SyncDir is durable.SyncDir.
func (s Files) SyncDir(dir string) error {
	return s.do("syncdir", dir, func() error { return durable.SyncDir(dir) })
}
