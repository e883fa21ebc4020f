//go:build linux

// Package fdpass receives file descriptors over Unix sockets (SCM_RIGHTS). Sending needs no helper:
// pass unix.UnixRights to WriteMsgUnix.
//
// May import only the standard library and golang.org/x/sys.
package fdpass

import (
	"errors"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"
)

// Receive reads once into buf, with room for at least maxFiles descriptors. The descriptors are
// non-blocking and close-on-exec, and the caller must close them. A truncated message is an error,
// and a closed connection matches io.EOF. On error no descriptor stays open.
func Receive(conn *net.UnixConn, buf []byte, maxFiles int) (n int, fds []int, err error) {
	oob := make([]byte, unix.CmsgSpace(4*maxFiles))
	n, oobn, flags, _, err := conn.ReadMsgUnix(buf, oob) // sets MSG_CMSG_CLOEXEC
	if err != nil {
		return 0, nil, err
	}
	fds, err = parse(oob[:oobn])
	switch {
	case flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0:
		err = errors.New("message too long or too many descriptors")
	case n == 0:
		err = io.EOF
	case err == nil:
		return n, fds, nil
	}
	for _, fd := range fds {
		unix.Close(fd)
	}
	return 0, nil, err
}

// parse returns the descriptors in oob, even on error, and makes them non-blocking.
func parse(oob []byte) (fds []int, err error) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return nil, fmt.Errorf("parse control message: %w", err)
	}
	for _, m := range messages {
		if rights, err := unix.ParseUnixRights(&m); err == nil { // other types carry no descriptors
			fds = append(fds, rights...)
		}
	}
	for _, fd := range fds {
		if err := unix.SetNonblock(fd, true); err != nil {
			return fds, fmt.Errorf("make descriptor non-blocking: %w", err)
		}
	}
	return fds, nil
}
