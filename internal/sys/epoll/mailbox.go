package epoll

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Mailbox queues functions for an event loop to run. Any goroutine may call Post. Only the loop may
// call Read and Close.
type Mailbox struct {
	FD int32 // readable when functions are queued

	mu     sync.Mutex
	closed bool
	mail   []func()
	inbox  []func() // the functions that Read is running
}

// NewMailbox returns a Mailbox and adds its FD to the epoll instance poll, edge-triggered and with
// generation 0.
func NewMailbox(poll int) (*Mailbox, error) {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create eventfd: %w", err)
	}
	if err := Add(poll, int32(fd), 0, unix.EPOLLIN|unix.EPOLLET); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("watch eventfd: %w", err)
	}
	return &Mailbox{FD: int32(fd)}, nil
}

// Post queues f for the loop, unless the mailbox is closed.
func (m *Mailbox) Post(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return
	}
	if m.mail = append(m.mail, f); len(m.mail) == 1 {
		one := [8]byte{0: 1}
		_, _ = unix.Write(int(m.FD), one[:]) // fails only if a wake-up is already pending
	}
}

// Read runs the functions that were posted before the call.
func (m *Mailbox) Read() {
	var count [8]byte
	_, _ = unix.Read(int(m.FD), count[:]) // an empty counter is harmless
	m.mu.Lock()
	m.inbox, m.mail = m.mail, m.inbox[:0]
	m.mu.Unlock()
	for i, f := range m.inbox {
		f()
		m.inbox[i] = nil
	}
}

// Close closes the mailbox and drops any queued functions.
func (m *Mailbox) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	unix.Close(int(m.FD))
}
