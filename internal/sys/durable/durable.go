// Package durable writes files so that a crash leaves the old content or the new, and what was reported written is there.
//
// May import only the standard library.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// ErrNotSynced marks an error of Write after which the file has its new content, but a power cut may bring the old one back.
var ErrNotSynced = errors.New("replaced, but not synced")

// Write replaces the file at path, which only its owner may read, by one with data. There is one writer of a path at a time.
// After an error other than ErrNotSynced the file is unchanged.
func Write(path string, data []byte) error { return WriteMode(path, data, 0o600) }

// WriteMode is Write of a file with the given permissions, whatever the umask.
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

// Rename syncs the complete file at from and then gives it the name to, so that a power cut leaves no partial file there.
func Rename(from, to string) error {
	f, err := os.Open(from)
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

// SyncDir makes durable which names are in a directory: what was made, renamed or removed in it.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}
