package block

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// patience is how long a flush or a write waits for a standby that it could do without.
	patience = 250 * time.Millisecond
	// maxQueued is how many bytes may wait to be sent to a standby before writes wait too.
	maxQueued = 16 << 20
	// repairTimeout is how long a read waits for other copies to supply a corrupt block.
	repairTimeout = 5 * time.Second
)

// ErrClosed is the result of all I/O on a Primary whose member has left that role.
var ErrClosed = errors.New("the copy is no longer the primary")

// Primary is the replicated device, for one term of a member as the primary. It has holdfast.MaxVolumeSize bytes. One goroutine
// at a time may do I/O.
type Primary struct {
	m    *Member // its lock guards all fields
	done chan struct{}

	dialers   map[string]context.CancelFunc // by node
	problems  map[string]error              // why a node cannot be dialed
	standbys  map[string]*standby           // those that are connected
	confirmed uint64                        // the last epoch in which a standby of Sync had everything
}

func newPrimary(m *Member) *Primary {
	return &Primary{m: m, done: make(chan struct{}), dialers: map[string]context.CancelFunc{}, problems: map[string]error{}, standbys: map[string]*standby{}}
}

// Done returns a channel that is closed when the term ends.
func (p *Primary) Done() <-chan struct{} { return p.done }

func (p *Primary) closedLocked() bool { return p.m.primary != p }

func (m *Member) stopLeadingLocked() {
	if p := m.primary; p != nil {
		for _, cancel := range p.dialers {
			cancel()
		}
		clear(p.standbys)
		close(p.done)
		m.primary = nil
		m.progress.Broadcast()
	}
}

// reconfigureLocked applies the members and the Sync of new orders.
func (p *Primary) reconfigureLocked(ctx context.Context) {
	rv := p.m.orders
	for node, cancel := range p.dialers {
		if rv.Member(node) == nil {
			cancel()
			delete(p.dialers, node)
		}
	}
	for _, member := range rv.Members {
		if node := member.Node; node != rv.Primary && p.dialers[node] == nil && rv.SystemID != "" {
			ctx, cancel := context.WithCancel(ctx)
			p.dialers[node] = cancel
			p.m.tasks.Go(func() { p.keepConnected(ctx, node) })
		}
	}
	p.confirmLocked()
}

// confirmLocked wakes the waiting requests, and reports once per epoch that its Sync is in effect.
func (p *Primary) confirmLocked() {
	if rv := p.m.orders; p.confirmed != rv.Epoch && p.quorumLocked((*standby).flushed) {
		p.confirmed = rv.Epoch
		p.m.publishLocked()
	}
	p.m.progress.Broadcast()
}

// quorumLocked reports whether the counted standbys for which ok holds are enough to acknowledge a flush.
func (p *Primary) quorumLocked(ok func(*standby) bool) bool {
	sync := p.m.orders.Sync
	return len(sync) == 0 || slices.ContainsFunc(sync, func(node string) bool {
		s := p.standbys[node]
		return s != nil && s.counted && ok(s)
	})
}

// lagLocked returns holdfast.VolumeCopy.Lag, and why a standby is not connected.
func (p *Primary) lagLocked() (lag map[string]int64, detail string) {
	for _, node := range slices.Sorted(maps.Keys(p.dialers)) {
		if s := p.standbys[node]; s != nil {
			if lag == nil {
				lag = map[string]int64{}
			}
			lag[node] = s.regionsLeft * regionBlocks * Size
		} else if err := p.problems[node]; err != nil {
			detail = "connect to a standby: " + err.Error()
		}
	}
	return lag, detail
}

// waitLocked waits for progress, or until deadline unless that is zero.
func (p *Primary) waitLocked(deadline time.Time) {
	if m := p.m; !deadline.IsZero() {
		defer time.AfterFunc(time.Until(deadline), func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.progress.Broadcast()
		}).Stop()
	}
	p.m.progress.Wait()
}

// awaitLocked waits until no standby is behind and, if durable is set, until the rest are a quorum. It calls giveUp for a standby
// that stays behind for too long after the rest were a quorum.
func (p *Primary) awaitLocked(behind func(*standby) bool, durable bool, giveUp func(*standby)) error {
	for deadline := (time.Time{}); !p.closedLocked(); {
		var last *standby
		for _, s := range p.standbys {
			if behind(s) {
				last = s
			}
		}
		switch quorum := p.quorumLocked(func(s *standby) bool { return !behind(s) }); {
		case last == nil && (quorum || !durable):
			return nil
		case !quorum:
			deadline = time.Time{}
		case deadline.IsZero():
			deadline = time.Now().Add(patience)
		case !time.Now().Before(deadline):
			giveUp(last)
			continue
		}
		p.waitLocked(deadline)
	}
	return ErrClosed
}

// countLocked makes flushes wait for s, which has been sent all data.
func (p *Primary) countLocked(s *standby) {
	s.counted = true
	s.request(newMessage(opGeneration, 0, int64(p.m.disk.Position.Offset), 0))
}

// uncountLocked starts a generation without s. The primary stores it first, so that it never uses a number twice.
func (p *Primary) uncountLocked(s *standby) {
	if !s.counted {
		return
	}
	s.counted = false
	if p.m.checkLocked(p.m.disk.save(func(st *state) { st.Position.Offset++ })) != nil {
		return
	}
	for _, other := range p.standbys {
		if other.counted {
			p.countLocked(other)
		}
	}
}

// dropLocked disconnects s. It is resynchronized when it is back.
func (p *Primary) dropLocked(s *standby) {
	if s.disconnect(); p.standbys[s.node] == s {
		delete(p.standbys, s.node)
		p.uncountLocked(s)
		p.m.publishLocked()
		p.m.progress.Broadcast()
	}
}

// blocks converts a range of at most limit bytes.
func blocks(offset, length, limit int64) (at, n int64, err error) {
	if at, n = offset/Size, length/Size; offset%Size != 0 || length%Size != 0 || length > limit || !inRange(at, n) {
		err = fmt.Errorf("invalid range of %d bytes at %d", length, offset)
	}
	return at, n, err
}

// Read fills data from offset. It replaces corrupt blocks from another copy, and fails if none has them.
func (p *Primary) Read(data []byte, offset int64) error {
	at, n, err := blocks(offset, int64(len(data)), MaxIO)
	if err != nil {
		return err
	}
	m, sums := p.m, make([]byte, n*sumSize)
	m.mu.Lock()
	defer m.mu.Unlock()
	for deadline := (time.Time{}); !p.closedLocked(); p.waitLocked(deadline) {
		corrupt, err := m.readLocked(at, sums, data)
		switch {
		case err != nil || len(corrupt) == 0:
			return err
		case deadline.IsZero():
			deadline = time.Now().Add(repairTimeout)
			p.fetchLocked(corrupt)
		case !time.Now().Before(deadline):
			return fmt.Errorf("block %d is corrupt, and no other copy has supplied it", corrupt[0])
		}
	}
	return ErrClosed
}

// Write writes data at offset. It is durable only after Flush.
func (p *Primary) Write(data []byte, offset int64) error {
	at, n, err := blocks(offset, int64(len(data)), MaxIO)
	if err != nil {
		return err
	}
	msg := newWrite(at, n)
	copy(msg.data(), data)
	return p.change(msg, func(c *diskCopy) error {
		c.sumAll(msg.sums(), msg.data())
		return c.write(at, msg.sums(), msg.data())
	})
}

// Discard frees a range, which then reads as zeros. It is durable only after Flush.
func (p *Primary) Discard(offset, length int64) error {
	at, n, err := blocks(offset, length, length)
	if err != nil {
		return err
	}
	return p.change(newMessage(opDiscard, at, n, 0), func(c *diskCopy) error { return c.discard(at, n) })
}

// change applies a change to the primary's copy, and queues msg for the standbys.
func (p *Primary) change(msg message, apply func(*diskCopy) error) error {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	if err := p.awaitLocked(func(s *standby) bool { return s.queued > maxQueued }, false, p.dropLocked); err != nil {
		return err
	}
	if err := p.m.checkLocked(apply(p.m.disk)); err != nil {
		return err
	}
	for _, s := range p.standbys {
		s.enqueue(msg)
	}
	return nil
}

// Flush returns when all earlier writes are on the primary's disk and on that of a standby in the record's Sync, if it has any.
// It waits for such a standby without a time limit.
func (p *Primary) Flush() error {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.closedLocked() {
		return ErrClosed
	}
	for _, s := range p.standbys {
		if s.regionsLeft == 0 {
			s.request(newMessage(opFlush, 0, 0, 0))
		}
	}
	if err := m.syncLocked(m.disk.image); err != nil {
		return err
	}
	return p.awaitLocked(func(s *standby) bool { return s.counted && !s.flushed() }, true, p.uncountLocked)
}

// syncLocked syncs files of the copy, and releases the lock meanwhile. It fails if the copy was closed by then.
func (m *Member) syncLocked(files ...File) error {
	c := m.disk
	m.mu.Unlock()
	err := c.sync(files...)
	if m.mu.Lock(); m.disk != c {
		return ErrClosed
	}
	return m.checkLocked(err)
}
