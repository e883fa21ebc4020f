package volume

import (
	"bytes"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

func hasHoles(st *unix.Stat_t) bool { return st.Blocks*512 < st.Size }

// copyChunk is how much copySparse copies between two checks.
const copyChunk = 4 << 20

// copySparse copies the first st.Size bytes of in to the empty file out, preserving holes. It calls
// check before each chunk and stops on its error.
func copySparse(out, in *os.File, st *unix.Stat_t, check func() error) error {
	for at := int64(0); at < st.Size; {
		from, to, err := nextData(in, at, st)
		if errors.Is(err, unix.ENXIO) { // the rest is a hole
			break
		}
		if err != nil {
			return err
		}
		for at = from; at < to; at = min(at+copyChunk, to) {
			if err := check(); err != nil {
				return err
			}
			if _, err := out.Seek(at, io.SeekStart); err != nil {
				return err
			}
			if _, err := io.CopyN(out, in, min(copyChunk, to-at)); err != nil && !errors.Is(err, io.EOF) { // the file may have shrunk
				return err
			}
		}
	}
	return out.Truncate(st.Size)
}

// nextData seeks to the first data at or after offset at, and returns its range.
func nextData(f *os.File, at int64, st *unix.Stat_t) (from, to int64, err error) {
	from, to = at, st.Size
	if hasHoles(st) {
		if from, err = f.Seek(at, unix.SEEK_DATA); err != nil {
			return 0, 0, err
		}
		if to, err = f.Seek(from, unix.SEEK_HOLE); err != nil {
			return 0, 0, err
		}
	}
	_, err = f.Seek(from, io.SeekStart)
	return from, min(to, st.Size), err
}

// sparseWriter writes to an empty file and leaves holes for blocks of zeros.
type sparseWriter struct {
	file *os.File
	size int64
}

func (h *sparseWriter) Write(p []byte) (int, error) {
	var zeros [4096]byte // the usual file system block size
	for rest := p; len(rest) > 0; {
		block := rest[:min(len(rest), len(zeros))]
		if !bytes.Equal(block, zeros[:len(block)]) {
			if _, err := h.file.WriteAt(block, h.size); err != nil {
				return len(p) - len(rest), err
			}
		}
		h.size += int64(len(block))
		rest = rest[len(block):]
	}
	return len(p), nil
}

// writeSparse copies r to the empty file f, with holes for zeros.
func writeSparse(f *os.File, r io.Reader) error {
	h := &sparseWriter{file: f}
	if _, err := io.Copy(h, r); err != nil {
		return err
	}
	return f.Truncate(h.size)
}
