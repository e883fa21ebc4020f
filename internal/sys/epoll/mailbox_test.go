package epoll

import (
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

func TestMailboxRunsEachFunctionOnce(t *testing.T) {
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(poll)
	m, err := NewMailbox(poll)
	if err != nil {
		t.Fatal(err)
	}
	const senders, each = 8, 500
	got := make([]int, senders) // next number per sender; used only by the loop
	var sending sync.WaitGroup
	for s := range senders {
		sending.Go(func() {
			for i := range each {
				m.Post(func() {
					if got[s] != i {
						t.Errorf("sender %d: %d came in place of %d", s, i, got[s])
					}
					got[s]++
				})
			}
		})
	}
	events := make([]unix.EpollEvent, 4)
	for all := 0; all < senders*each; {
		n, err := unix.EpollWait(poll, events, 10_000)
		if err == unix.EINTR {
			continue
		}
		if err != nil || n != 1 || events[0].Fd != m.FD {
			t.Fatalf("%d events after %d functions, %v", n, all, err)
		}
		m.Read()
		all = 0
		for _, n := range got {
			all += n
		}
	}
	sending.Wait()
	m.Close()
	m.Post(func() { t.Error("run after the mailbox was closed") })
}
