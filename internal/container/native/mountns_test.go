//go:build linux

package native

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/test/testenv"
)

func TestNSThreadsAvoidMainThread(t *testing.T) {
	testenv.Root(t)
	var v nsThreads
	if err := v.open(); err != nil {
		t.Fatal(err)
	}
	defer v.close()
	done := make(chan error, 1)
	on, made := 0, 0
	onMainThread(func() {
		on = unix.Gettid()
		v.work(nsJob{namespace: v.hostNS, done: done, do: func() error {
			made = unix.Gettid()
			return nil
		}})
	})
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if on != unix.Getpid() {
		t.Fatalf("the test ran on thread %d, not on the first, %d", on, unix.Getpid())
	}
	if made == unix.Getpid() {
		t.Error("the visit was made by the first thread")
	}
}
