package volume

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A patch is a tar entry that has only the changed blocks of a regular file. Its PAX record patchRecord is the size of the file. Its
// content is, for each block, the 8-byte big-endian index and the data. The file's last block may be short.
const (
	patchRecord = "HOLDFAST.patch"
	blockSize   = 64 << 10
	indexSize   = 8
)

func blockCount(size int64) int64 { return (size + blockSize - 1) / blockSize }

func blockLength(size, index int64) int64 { return min(blockSize, size-index*blockSize) }

// readBlock reads a block of a file of the given size into buf. If the file has shrunk, the rest is zeros.
func readBlock(f *os.File, size, index int64, buf []byte) ([]byte, error) {
	buf = buf[:blockLength(size, index)]
	n, err := f.ReadAt(buf, index*blockSize)
	if errors.Is(err, io.EOF) {
		clear(buf[n:])
		err = nil
	}
	return buf, err
}

// writePatch writes the entry h with the given blocks of f, which has h.Size bytes.
func writePatch(w *tar.Writer, h *tar.Header, f *os.File, blocks []int64) error {
	size := h.Size
	h.Size, h.PAXRecords[patchRecord] = 0, strconv.FormatInt(size, 10)
	for _, i := range blocks {
		h.Size += indexSize + blockLength(size, i)
	}
	if err := w.WriteHeader(h); err != nil || len(blocks) == 0 {
		return err
	}
	buf := make([]byte, indexSize+blockLength(size, 0))
	for _, i := range blocks {
		binary.BigEndian.PutUint64(buf, uint64(i))
		data, err := readBlock(f, size, i, buf[indexSize:])
		if err == nil {
			_, err = w.Write(buf[:indexSize+len(data)])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// applyPatch applies the entry h, whose content is r, to f. It returns the file's new size and the blocks that it wrote.
func applyPatch(f *os.File, h *tar.Header, r io.Reader) (size int64, blocks []int64, err error) {
	size, err = strconv.ParseInt(h.PAXRecords[patchRecord], 10, 63)
	if err != nil || size < 0 || h.Typeflag != tar.TypeReg {
		return 0, nil, holdfast.Errorf(holdfast.ErrInvalid, "it is not a valid patch")
	}
	if err := f.Truncate(size); err != nil || h.Size == 0 {
		return size, nil, err
	}
	buf := make([]byte, max(indexSize, min(size, blockSize)))
	for {
		if _, err := io.ReadFull(r, buf[:indexSize]); err == io.EOF {
			return size, blocks, nil
		} else if err != nil {
			return 0, nil, err
		}
		i := int64(binary.BigEndian.Uint64(buf))
		if i < 0 || i >= blockCount(size) {
			return 0, nil, holdfast.Errorf(holdfast.ErrInvalid, "its patch has a block outside the file")
		}
		data := buf[:blockLength(size, i)]
		if _, err := io.ReadFull(r, data); err != nil {
			return 0, nil, err
		}
		if _, err := f.WriteAt(data, i*blockSize); err != nil {
			return 0, nil, err
		}
		blocks = append(blocks, i)
	}
}

// openRegular opens a regular file below root, whose content may be untrusted and changing. It never opens a FIFO or a device, and
// returns ErrNotExist for those.
func openRegular(root *os.Root, name string) (*os.File, *unix.Stat_t, error) {
	pinned, err := root.OpenFile(name, unix.O_PATH, 0)
	if err != nil {
		return nil, nil, err
	}
	defer pinned.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(pinned.Fd()), &st); err != nil {
		return nil, nil, os.NewSyscallError("fstat", err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil, nil, os.ErrNotExist
	}
	f, err := os.Open(fdPath(int(pinned.Fd())))
	return f, &st, err
}

// changedSince returns a differ that compares files with those of the same name in base.
func changedSince(base *os.Root) differ {
	return func(name string, f *os.File, st *unix.Stat_t) (blocks []int64, ok bool, err error) {
		old, _, err := openRegular(base, name)
		if err != nil {
			return nil, false, nil //nolint:nilerr // the file is sent in full
		}
		defer old.Close()
		was, now := make([]byte, blockLength(st.Size, 0)), make([]byte, blockLength(st.Size, 0))
		for i := range blockCount(st.Size) {
			a, errOld := readBlock(old, st.Size, i, was)
			b, err := readBlock(f, st.Size, i, now)
			if err := errors.Join(errOld, err); err != nil {
				return nil, false, err
			}
			if !bytes.Equal(a, b) {
				blocks = append(blocks, i)
			}
		}
		return slices.Clip(blocks), true, nil
	}
}

// patchCopy creates the file of the patch h in root, from the file of the same name in base.
func patchCopy(base, root *os.Root, h *tar.Header, r io.Reader, room func() error) error {
	if base == nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "it is a patch, and there is no base snapshot")
	}
	old, st, err := openRegular(base, h.Name)
	if err != nil {
		return err
	}
	defer old.Close()
	f, err := root.OpenFile(h.Name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if unix.IoctlFileClone(int(f.Fd()), int(old.Fd())) != nil { // the file system has no reflinks
		err = copySparse(f, old, st, room)
	}
	if err == nil {
		_, _, err = applyPatch(f, h, r)
	}
	return errors.Join(err, f.Close())
}
