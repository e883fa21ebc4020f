// Package objstore stores backups in a directory or an S3 bucket.
package objstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Store holds objects whose names are relative paths with slashes. It is safe for concurrent use.
type Store interface {
	// Put stores what fill writes. The object appears only once it is complete and durable.
	Put(ctx context.Context, name string, fill func(io.Writer) error) error
	// Get returns an object's content, which the caller closes.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List returns the objects below the folder dir, at any depth, sorted by name. With dir "" it returns all.
	List(ctx context.Context, dir string) ([]Object, error)
	// Delete removes an object. It succeeds if there is none.
	Delete(ctx context.Context, name string) error
}

// Object describes a stored object.
type Object struct {
	Name string `json:"name"`
	Size int64  `json:"size"` // bytes
}

// Options apply to S3.
type Options struct {
	// Credentials is text with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…, in any case, as in an environment
	// file or in ~/.aws/credentials.
	Credentials string
	Roots       []byte // PEM certificates to trust in addition to the system's
	Largest     uint64 // the size that an object may reach, in bytes, if that is more than 150 GiB
}

// Open returns the store at a destination; see holdfast.ParseDestination. It does not access the store.
func Open(destination string, opt Options) (Store, error) {
	d, err := holdfast.ParseDestination(destination)
	if err != nil {
		return nil, err
	}
	if d.Bucket != "" {
		return openBucket(d, opt)
	}
	return directory(d.Path), nil
}

// directory is a Store in a directory. That must exist, because it may be on a disk that is not mounted.
type directory string

func (d directory) path(name string) string {
	return filepath.Join(string(d), filepath.FromSlash(name))
}

func (d directory) Put(_ context.Context, name string, fill func(io.Writer) error) error {
	parent, folders := string(d), strings.Split(name, "/")
	for _, folder := range folders[:len(folders)-1] {
		err := os.Mkdir(filepath.Join(parent, folder), 0o700)
		if err == nil {
			err = durable.SyncDir(parent)
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		parent = filepath.Join(parent, folder)
	}
	return durable.WriteStream(d.path(name), func(f *os.File) error { return fill(f) })
}

func (d directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	if !fs.ValidPath(name) {
		return nil, fmt.Errorf("%q is not the name of an object", name)
	}
	return os.Open(d.path(name))
}

// List also returns what an interrupted Put has left, with the suffix .tmp.
func (d directory) List(_ context.Context, dir string) (all []Object, _ error) {
	if _, err := os.Stat(string(d)); err != nil {
		return nil, err
	}
	if dir == "" {
		dir = "."
	}
	err := fs.WalkDir(os.DirFS(string(d)), dir, func(name string, entry fs.DirEntry, err error) error {
		if name == "lost+found" {
			return fs.SkipDir
		}
		if err == nil && entry.Type().IsRegular() {
			var info fs.FileInfo
			if info, err = entry.Info(); err == nil {
				all = append(all, Object{name, info.Size()})
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // not yet created, or just deleted
			return nil
		}
		return err
	})
	return all, err
}

func (d directory) Delete(_ context.Context, name string) error {
	if err := os.Remove(d.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
