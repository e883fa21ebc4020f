//go:build linux

package supervisor

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/fdpass"
)

// maxFrame is the maximum frame size, ample for any spec.
const maxFrame = 16 << 20

// maxFiles is the maximum number of descriptors per frame.
const maxFiles = 4

// wire is a connection that carries frames. One goroutine may receive while others send.
type wire struct {
	conn *net.UnixConn
	send sync.Mutex
}

// write sends v along with files. The caller keeps ownership of the files.
func (w *wire) write(v any, files ...*os.File) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode message: %w", err)
	}
	if len(body) > maxFrame {
		return fmt.Errorf("message of %d bytes is too long", len(body))
	}
	frame := append(binary.LittleEndian.AppendUint32(nil, uint32(len(body))), body...)
	w.send.Lock()
	defer w.send.Unlock()
	return w.writeFrame(frame, files)
}

func (w *wire) writeFrame(frame []byte, files []*os.File) error {
	if len(files) == 0 {
		_, err := w.conn.Write(frame)
		return err
	}
	var fds []int
	for _, f := range files {
		raw, err := f.SyscallConn()
		if err != nil {
			return err
		}
		if err := raw.Control(func(fd uintptr) { fds = append(fds, int(fd)) }); err != nil {
			return err
		}
	}
	n, _, err := w.conn.WriteMsgUnix(frame, unix.UnixRights(fds...), nil)
	if err != nil || n == len(frame) {
		return err
	}
	_, err = w.conn.Write(frame[n:])
	return err
}

// read decodes a frame into v. The caller must close the returned files. It returns io.EOF if the
// peer disconnected.
func (w *wire) read(v any) ([]*os.File, error) {
	header, files, err := w.readHeader()
	if err == nil {
		err = w.readBody(header, v)
	}
	if err != nil {
		closeFiles(files)
		return nil, err
	}
	return files, nil
}

func (w *wire) readHeader() (length uint32, files []*os.File, err error) {
	header := make([]byte, 4)
	n, fds, err := fdpass.Receive(w.conn, header, maxFiles)
	if err != nil {
		return 0, nil, err
	}
	for _, fd := range fds {
		files = append(files, os.NewFile(uintptr(fd), "stream"))
	}
	if _, err := io.ReadFull(w.conn, header[n:]); err != nil {
		return 0, files, fmt.Errorf("read frame: %w", err)
	}
	return binary.LittleEndian.Uint32(header), files, nil
}

func (w *wire) readBody(length uint32, v any) error {
	if length > maxFrame {
		return fmt.Errorf("message of %d bytes is too long", length)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(w.conn, body); err != nil {
		return fmt.Errorf("read frame: %w", err)
	}
	if err := json.Unmarshal(body, v); err != nil {
		return fmt.Errorf("decode message: %w", err)
	}
	return nil
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		f.Close()
	}
}

// alive reports whether an idle connection is still open and has no unread data.
func (w *wire) alive() bool {
	raw, err := w.conn.SyscallConn()
	if err != nil {
		return false
	}
	alive := false
	err = raw.Control(func(fd uintptr) {
		_, _, err := unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT)
		alive = err == unix.EAGAIN
	})
	return err == nil && alive
}
