// Package fusefile serves a block device as a FUSE mount of one file, which a loop device can use. See fuse(4) and linux/fuse.h.
//
// The server keeps no state between requests, so another process can continue with its descriptor. The serving process must never
// use the file or anything on top of it: if it were killed during such a call, it would wait for itself forever.
//
// It may import only libraries.
package fusefile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// Device is the file's content. Its errors reach the kernel as EIO.
type Device interface {
	Read(data []byte, offset int64) error
	Write(data []byte, offset int64) error
	Discard(offset, length int64) error // the range then reads as zeros
	Flush() error
}

const (
	maxIO     = 1 << 20
	blockSize = 4096
	inHeader  = 40
	outHeader = 16
	writeIn   = 40 // the arguments that precede a write's data
)

// Opcodes.
const (
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opInit        = 26
	opInterrupt   = 36
	opBatchForget = 42
	opFallocate   = 43
)

// Flags in the replies to opInit and opOpen.
const (
	bigWrites = 1 << 5
	maxPages  = 1 << 22
	directIO  = 1 << 0
)

var native = binary.NativeEndian

// Mount mounts a file that only root can use at path, in place of any earlier one. It returns the connection to pass to Serve.
// Closing the connection fails all I/O on the file.
func Mount(path string) (*os.File, error) {
	_ = unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // usually nothing is mounted
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,allow_other,default_permissions,max_read=%d", fd, unix.S_IFREG, maxIO)
	if err := unix.Mount("holdfast", path, "fuse", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC|unix.MS_NOATIME, options); err != nil {
		return nil, errors.Join(fmt.Errorf("mount FUSE at %s: %w", path, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil // only now, because it cannot be polled before
}

type buffer [maxIO + blockSize]byte

// buffers is shared, so that idle devices have none.
var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Serve answers requests for a file of size bytes, one at a time. It returns nil when the file is unmounted and unused. When the
// read deadline of conn passes, it returns os.ErrDeadlineExceeded and leaves no request unanswered.
func Serve(conn *os.File, dev Device, size int64) error {
	raw, err := conn.SyscallConn()
	for err == nil || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINTR) { // ENOENT: the request was interrupted
		stopped := raw.Read(func(fd uintptr) bool {
			buf := buffers.Get().(*buffer)
			defer buffers.Put(buf)
			var n int
			if n, err = unix.Read(int(fd), buf[:]); err == nil {
				if reply := answer(buf, n, dev, size); reply != nil {
					_, err = unix.Write(int(fd), reply)
				}
			}
			return !errors.Is(err, unix.EAGAIN)
		})
		if stopped != nil {
			err = stopped
		}
	}
	if errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}

// answer replaces the request of n bytes in buf with its reply, and returns that. It returns nil if none is expected.
func answer(buf *buffer, n int, dev Device, size int64) []byte {
	args := buf[inHeader:]
	offset, length := int64(native.Uint64(args[8:])), native.Uint32(args[16:]) // of a read or write
	var (
		out   []byte
		err   error
		errno unix.Errno
	)
	reply := func(length int) { out = buf[outHeader:][:length]; clear(out) }
	switch native.Uint32(buf[4:]) {
	case opForget, opBatchForget, opInterrupt:
		return nil
	case opRead:
		out = buf[outHeader:][:length]
		err = dev.Read(out, offset)
	case opWrite:
		err = dev.Write(buf[inHeader+writeIn:n], offset)
		reply(8)
		native.PutUint32(out, length)
	case opFsync:
		err = dev.Flush()
	case opFallocate:
		if native.Uint32(args[24:])&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
			err = dev.Discard(offset, int64(native.Uint64(args[16:])))
		}
	case opInit:
		reply(64)
		native.PutUint32(out, 7) // protocol 7.31
		native.PutUint32(out[4:], 31)
		native.PutUint32(out[12:], bigWrites|maxPages)
		native.PutUint32(out[20:], maxIO)
		native.PutUint16(out[28:], maxIO/blockSize)
	case opGetattr:
		reply(104)
		native.PutUint64(out, 1<<30)  // seconds of validity
		native.PutUint64(out[16:], 1) // inode
		native.PutUint64(out[24:], uint64(size))
		native.PutUint32(out[76:], unix.S_IFREG|0o600)
		native.PutUint32(out[80:], 1) // links
		native.PutUint32(out[96:], blockSize)
	case opStatfs: // the loop device discards in units of this block size
		reply(80)
		native.PutUint32(out[40:], blockSize)
	case opOpen:
		reply(16)
		native.PutUint32(out[8:], directIO)
	case opRelease:
	default:
		errno = unix.ENOSYS
	}
	if err != nil {
		out, errno = nil, unix.EIO
	}
	native.PutUint32(buf[:], uint32(outHeader+len(out)))
	native.PutUint32(buf[4:], uint32(-int32(errno))) // the request's ID stays in place
	return buf[:outHeader+len(out)]
}
