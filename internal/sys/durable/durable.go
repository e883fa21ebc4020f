// Package durable writes files atomically and durably. A crash leaves either the old content or the
// new, and a successful write survives it.
//
// May import only the standard library.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

// ErrNotSynced means that Write replaced the file, but a power loss may restore the old content.
var ErrNotSynced = errors.New("replaced, but not synced")

// Write atomically replaces the file at path with data, using mode 0600. Only one writer may use a
// path at a time. After an error other than ErrNotSynced, the file is unchanged.
func Write(path string, data []byte) error { return WriteMode(path, data, 0o600) }

// WriteMode is like Write but sets the given permissions, regardless of the umask.
func WriteMode(path string, data []byte, mode os.FileMode) error {
	tmp := path + ".tmp"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err = f.Chmod(mode); err == nil {
		_, err = f.Write(data)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	if err := SyncDir(filepath.Dir(path)); err != nil {
		return fmt.Errorf("%s was %w: %w", path, ErrNotSynced, err)
	}
	return nil
}

// Rename syncs the file at from and renames it to to, so that a power loss cannot leave a partial
// file there.
func Rename(from, to string) error {
	access := os.O_RDONLY
	if runtime.GOOS == "windows" {
		access = os.O_RDWR // FlushFileBuffers needs write access
	}
	f, err := os.OpenFile(from, access, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// SyncDir syncs a directory, which makes creations, renames and removals in it durable.
// Windows cannot sync a directory, so there a power loss may undo the latest of them.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	if runtime.GOOS == "windows" {
		return nil
	}
	return d.Sync()
}
