// Package erofs writes a flattened image as one EROFS file, which Linux can mount directly and a
// virtual machine can use as a disk. File data is written once, as the layers are read; metadata
// follows at the end. Unlike github.com/erofs/go-erofs, which the tests use to read the result, it
// writes hard links, keeps timestamps in all inodes, and needs no temporary copy of the data.
//
// Format: https://docs.kernel.org/filesystems/erofs.html and
// https://erofs.docs.kernel.org/en/latest/core_ondisk.html
//
// May import only image/rootfs, package holdfast and libraries.
package erofs

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/image/rootfs"
)

const (
	blockSize = 4096
	// inlineMax is the largest content that is stored beside its inode.
	inlineMax = 2048
	// inlineBudget bounds the memory that inline contents take until they are written.
	inlineBudget = 16 << 20
	// sparseCheck is the file size at which Put first checks for free disk space.
	sparseCheck = 64 << 20
)

// Writer writes one image into a file. Use: New, Put and Drop while layers are applied, then Finish.
type Writer struct {
	f       *os.File
	buf     *bufio.Writer
	next    int64 // block that the next data goes to
	inline  [][]byte
	budget  int
	dropped []extent
}

type extent struct{ block, blocks int64 }

// New returns a writer of an image into f, which must be empty.
func New(f *os.File) (*Writer, error) {
	w := &Writer{f: f, buf: bufio.NewWriterSize(f, 1<<20), next: 1, budget: inlineBudget}
	if _, err := w.buf.Write(zeros[:]); err != nil {
		return nil, fmt.Errorf("write image: %w", err)
	}
	return w, nil
}

var zeros [blockSize]byte

// Put implements rootfs.Content.
func (w *Writer) Put(r io.Reader, size int64) (rootfs.Handle, error) {
	if size <= inlineMax && int(size) <= w.budget {
		data := make([]byte, size)
		if _, err := io.ReadFull(r, data); err != nil {
			return 0, err
		}
		w.budget -= int(size)
		w.inline = append(w.inline, data)
		return rootfs.Handle(-len(w.inline)), nil
	}
	if err := w.checkSpace(size); err != nil {
		return 0, err
	}
	n, err := io.CopyN(w.buf, r, size)
	if err == nil {
		err = w.pad(n)
	}
	if err != nil {
		return 0, err
	}
	at := w.next
	w.next += blocks(size)
	return rootfs.Handle(at), nil
}

// checkSpace rejects a large file that would not fit on the disk, before any of it is written.
func (w *Writer) checkSpace(size int64) error {
	if size < sparseCheck {
		return nil
	}
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(w.f.Fd()), &st); err != nil {
		return fmt.Errorf("stat file system: %w", err)
	}
	if free := int64(st.Bavail) * st.Bsize; size > free {
		return fmt.Errorf("file of %d bytes with %d bytes free: %w", size, free, unix.ENOSPC)
	}
	return nil
}

func (w *Writer) pad(n int64) error {
	if rest := n % blockSize; rest != 0 {
		_, err := w.buf.Write(zeros[rest:])
		return err
	}
	return nil
}

func blocks(size int64) int64 { return (size + blockSize - 1) / blockSize }

// Drop implements rootfs.Content. Finish frees the space.
func (w *Writer) Drop(h rootfs.Handle, size int64) error {
	if h < 0 {
		w.budget += int(size)
		w.inline[-h-1] = nil
		return nil
	}
	w.dropped = append(w.dropped, extent{int64(h), blocks(size)})
	return nil
}

// Finish writes the tree below root, whose data went through Put. The file is complete, but not synced.
func (w *Writer) Finish(root *rootfs.Node) error {
	l, err := w.layout(root)
	if err != nil {
		return err
	}
	if err := w.writeAll(l); err != nil {
		return fmt.Errorf("write image: %w", err)
	}
	return w.punch()
}

func (w *Writer) writeAll(l *layout) error {
	if err := l.writePlain(w.buf); err != nil {
		return err
	}
	if err := l.writeInodes(w.buf); err != nil {
		return err
	}
	if err := w.buf.Flush(); err != nil {
		return err
	}
	_, err := w.f.WriteAt(l.superblock(), 0)
	return err
}

// punch frees the blocks of dropped data, if the file system supports hole punching.
func (w *Writer) punch() error {
	for _, e := range w.dropped {
		err := unix.Fallocate(int(w.f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE,
			e.block*blockSize, e.blocks*blockSize)
		if errors.Is(err, unix.EOPNOTSUPP) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("free blocks of image: %w", err)
		}
	}
	return nil
}
