package command

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// WriteFile saves what fill writes at a path that the user named. A missing or regular file is replaced atomically by one that only
// its owner can read, and so is the regular file that a symbolic link points to. A FIFO or a device is written into. A path that cannot
// be opened, such as a dangling link, is a usage error.
func WriteFile(path string, fill func(io.Writer) error) error {
	opened := false
	err := writeFile(path, func(f *os.File) error {
		opened = true
		return fill(f)
	})
	if err != nil && !opened {
		return Usagef("%s", err)
	}
	return err
}

// CopyToFile is WriteFile for the content of r.
func CopyToFile(path string, r io.Reader) error {
	return WriteFile(path, func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	})
}

func writeFile(path string, fill func(*os.File) error) error {
	if info, err := os.Lstat(path); err != nil || info.Mode().IsRegular() {
		return durable.WriteStream(path, fill)
	}
	if _, err := os.Stat(path); err != nil { // or O_CREATE would create the target of a dangling link
		return fmt.Errorf("follow link: %w", err)
	}
	// The kernel can refuse a link or a FIFO that another user planted in /tmp. It applies fs.protected_fifos only with O_CREATE.
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		return errors.Join(fill(f), f.Close())
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	target, err := linkTarget(path, info)
	if err != nil {
		return err
	}
	return durable.WriteStream(target, fill)
}

// linkTarget returns the path that link points to. It fails unless that is still the file that the kernel opened.
func linkTarget(link string, opened fs.FileInfo) (string, error) {
	target, err := filepath.EvalSymlinks(link)
	if err != nil {
		return "", err
	}
	if info, err := os.Lstat(target); err != nil || !os.SameFile(info, opened) {
		return "", fmt.Errorf("follow link %s: its target has changed", link)
	}
	return target, nil
}
