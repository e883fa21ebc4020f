package epoll

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Mailbox has functions run by an event loop. Post may be called from anywhere; Read and Close are the loop's.
type Mailbox struct {
	FD int32 // readable when there is mail

	mu     sync.Mutex
	closed bool
	mail   []func()
	inbox  []func() // the mail that is being read
}

// NewMailbox returns a Mailbox whose FD the epoll instance poll watches, edge-triggered and with tag 0.
func NewMailbox(poll int) (*Mailbox, error) {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("make eventfd: %w", err)
	}
	if err := Add(poll, int32(fd), 0, unix.EPOLLIN|unix.EPOLLET); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("watch eventfd: %w", err)
	}
	return &Mailbox{FD: int32(fd)}, nil
}

// Post has f run by the loop, unless the mailbox is closed.
func (m *Mailbox) Post(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return
	}
	if m.mail = append(m.mail, f); len(m.mail) == 1 {
		one := [8]byte{0: 1}
		_, _ = unix.Write(int(m.FD), one[:]) // can only fail when a wake-up is pending already
	}
}

// Read runs what was posted before it was called.
func (m *Mailbox) Read() {
	var count [8]byte
	_, _ = unix.Read(int(m.FD), count[:]) // an empty counter is no matter
	m.mu.Lock()
	m.inbox, m.mail = m.mail, m.inbox[:0]
	m.mu.Unlock()
	for i, f := range m.inbox {
		f()
		m.inbox[i] = nil
	}
}

// Close drops what is posted and not read.
func (m *Mailbox) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	unix.Close(int(m.FD))
}
