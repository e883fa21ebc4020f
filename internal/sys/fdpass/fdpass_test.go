//go:build linux

package fdpass

import (
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestReceive(t *testing.T) {
	for name, tc := range map[string]struct {
		text  string
		files int
		ok    bool
	}{
		"fits":           {"abcd", 2, true},
		"too long":       {"abcde", 2, false},
		"too many files": {"abcd", 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET, 0)
			must(t, err)
			defer unix.Close(pair[0])
			socket := os.NewFile(uintptr(pair[1]), "socket")
			defer socket.Close()
			conn, err := net.FileConn(socket)
			must(t, err)
			defer conn.Close()
			r, w, err := os.Pipe()
			must(t, err)
			defer r.Close()
			rights := unix.UnixRights(slices.Repeat([]int{int(w.Fd())}, tc.files)...) // Fd makes w blocking
			must(t, unix.Sendmsg(pair[0], []byte(tc.text), rights, nil, 0))
			w.Close()

			n, fds, err := Receive(conn.(*net.UnixConn), make([]byte, 4), 2)
			if tc.ok != (err == nil) || tc.ok && (n != 4 || len(fds) != 2) {
				t.Fatalf("%d bytes, descriptors %v, %v", n, fds, err)
			}
			for _, fd := range fds {
				status, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
				flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
				if status&unix.O_NONBLOCK == 0 || flags&unix.FD_CLOEXEC == 0 {
					t.Errorf("status %#x, flags %#x", status, flags)
				}
				unix.Close(fd)
			}
			must(t, r.SetReadDeadline(time.Now().Add(10*time.Second)))
			if _, err := io.ReadAll(r); err != nil {
				t.Errorf("a descriptor leaked: %v", err)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
