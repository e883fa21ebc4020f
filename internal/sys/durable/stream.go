package durable

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteStream is Write for content that fill writes to f, and may read back. If fill fails, path stays as it was and no temporary
// file remains.
func WriteStream(path string, fill func(f *os.File) error) error {
	tmp := path + ".tmp"
	os.Remove(tmp) //nolint:errcheck // left by a crash; O_EXCL reports one that stays
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if err = fill(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	return SyncDir(filepath.Dir(path))
}
