package inspect

import (
	"net"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/test/testenv"
)

// inNetwork runs do, and the programs that it starts, in a new network namespace with only
// loopback.
func inNetwork(t *testing.T, do func() error) {
	t.Helper()
	testenv.Root(t)
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends in the other network
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			lo, err := netlink.LinkByName("lo")
			if err == nil {
				err = netlink.LinkSetUp(lo)
			}
			if err != nil {
				return err
			}
			return do()
		}()
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestBacklog(t *testing.T) {
	inNetwork(t, func() error {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer l.Close()
		for want := range 3 {
			for backlog(unix.Gettid()) != want { // the last one is there soon after its Dial
				if err := pause.For(t.Context(), time.Millisecond); err != nil {
					return err
				}
			}
			conn, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				return err
			}
			defer conn.Close()
		}
		for range 3 {
			conn, err := l.Accept()
			if err != nil {
				return err
			}
			defer conn.Close()
		}
		if got := backlog(unix.Gettid()); got != 0 {
			t.Errorf("all were accepted, and %d wait", got)
		}
		return nil
	})
}

func TestUnanswered(t *testing.T) {
	inNetwork(t, func() error {
		l, err := net.Listen("tcp", ":80")
		if err != nil {
			return err
		}
		defer l.Close()
		client, err := net.Dial("tcp", "127.0.0.1:80")
		if err != nil {
			return err
		}
		defer client.Close()
		server, err := l.Accept()
		if err != nil {
			return err
		}
		defer server.Close()
		check := func(when string, within time.Duration, want int) {
			t.Helper()
			if got := unanswered(unix.Gettid(), within); got != want {
				t.Errorf("%s: %d wait, want %d", when, got, want)
			}
		}
		check("accepted, and nothing asked yet", time.Hour, 1)
		check("silent for too long", 0, 0)
		if _, err := client.Write([]byte("?")); err != nil {
			return err
		}
		check("asked", time.Hour, 1)
		_, err = server.Write([]byte("!"))
		check("answered", time.Hour, 0)
		return err
	})
}

func TestIsInitializing(t *testing.T) {
	inNetwork(t, func() error {
		entrypoint := exec.Command("sh", "-c", "read line; exit 0")
		in, err := entrypoint.StdinPipe()
		if err == nil {
			err = entrypoint.Start()
		}
		if err != nil {
			return err
		}
		defer entrypoint.Wait()
		defer in.Close()
		check := func(when string, want bool) {
			t.Helper()
			if got := isInitializing(entrypoint.Process.Pid); got != want {
				t.Errorf("%s: %v, want %v", when, got, want)
			}
		}
		check("nobody listens, as in a worker", false)
		for _, l := range []struct {
			network, address string
			want             bool
		}{
			{"unix", filepath.Join(t.TempDir(), "s"), true},
			{"tcp4", "127.0.0.1:0", true},
			{"tcp6", "[::1]:0", true},
			{"tcp4", "0.0.0.0:0", false},
		} {
			listener, err := net.Listen(l.network, l.address)
			if err != nil {
				return err
			}
			defer listener.Close()
			check("listening on "+l.network+" "+l.address, l.want)
		}
		if isInitializing(unix.Gettid()) {
			t.Error("a program that is no shell has taken the entrypoint's place")
		}
		return nil
	})
}
