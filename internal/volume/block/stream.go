package block

import (
	"bufio"
	"context"
	"errors"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	firstRedial, lastRedial = 10 * time.Millisecond, time.Second
	// stuckAfter is how long a standby may take for a flush before it is disconnected.
	stuckAfter = 10 * time.Second
	// batchSize is how many bytes of writes wait for the next flush, so that a commit is sent at once.
	batchSize = 64 << 10
)

// standby is the primary's end of a connection. The member's lock guards it.
type standby struct {
	node       string
	disconnect context.CancelFunc
	wake       chan struct{} // of its sender
	sums       chan []byte   // replies to opCompare

	queue       []message
	queued      int         // bytes
	pending     []time.Time // when each unacknowledged request was queued
	regionsLeft int64       // to resynchronize
	counted     bool        // it was sent the current generation, so flushes wait for it
}

func (s *standby) flushed() bool { return len(s.pending) == 0 }

func (s *standby) enqueue(msg message) {
	s.queue, s.queued = append(s.queue, msg), s.queued+len(msg)
	if msg.op() != opWrite || s.queued >= batchSize {
		signal(s.wake)
	}
}

// request queues a message that the standby acknowledges.
func (s *standby) request(msg message) {
	s.pending = append(s.pending, time.Now())
	s.enqueue(msg)
}

// keepConnected replicates to node until ctx is done.
func (p *Primary) keepConnected(ctx context.Context, node string) {
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; wait = min(max(2*wait, firstRedial), lastRedial) {
		conn, err := p.m.cfg.Dial(ctx, node)
		p.m.mu.Lock()
		if (err == nil) != (p.problems[node] == nil) { // the first error stays, so that the status is stable
			p.problems[node] = err
			p.m.publishLocked()
		}
		p.m.mu.Unlock()
		if err != nil {
			continue
		}
		began := time.Now()
		if err = p.replicate(ctx, node, conn); time.Since(began) > lastRedial && ctx.Err() == nil {
			p.m.cfg.Log.Warn("replicate a volume", "volume", p.m.Status().Volume, "node", node, "err", err)
			wait = 0
		}
	}
}

// replicate runs one connection, and closes it.
func (p *Primary) replicate(ctx context.Context, node string, conn net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, func() { conn.Close() })
	own := p.m.Status()
	if _, err := conn.Write(withBody(opHello, int64(own.Position.Timeline), int64(own.Epoch), []byte(own.ID))); err != nil {
		return err
	}
	reply, err := readMessage(conn, nil)
	if err != nil {
		return err
	}
	s := &standby{node: node, disconnect: cancel, wake: make(chan struct{}, 1), sums: make(chan []byte, 1)}
	regions, err := p.attach(s, reply)
	if err != nil {
		return err
	}
	group.Go(func() error { return p.send(ctx, s, conn) })
	group.Go(func() error { return p.resync(ctx, s, regions) })
	group.Go(func() error {
		for {
			msg, err := readMessage(conn, nil)
			if err == nil {
				err = p.with(s, func() error { return p.receiveLocked(s, msg) })
			}
			if err != nil {
				return err
			}
		}
	})
	<-ctx.Done()
	p.m.mu.Lock()
	p.dropLocked(s)
	p.m.mu.Unlock()
	return group.Wait()
}

// attach starts to stream all changes to s, and returns the regions in which it differs already.
func (p *Primary) attach(s *standby, reply message) (regions []int64, err error) {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case p.closedLocked() || p.standbys[s.node] != nil:
		return nil, ErrClosed
	case reply.op() == opDeposed:
		return nil, m.checkLocked(errors.New("another copy has been promoted"))
	case reply.op() != opDigests:
		return nil, unexpected(reply)
	}
	own, err := m.disk.currentDigests()
	if err != nil {
		return nil, m.checkLocked(err)
	}
	for _, frees := range []bool{true, false} { // first those that free space, in case its disk is full
		for region := range max(count(own), count(reply.body())) {
			if digest := entry(own, region); digest != entry(reply.body(), region) && (digest == empty) == frees {
				regions = append(regions, region)
			}
		}
	}
	if p.standbys[s.node], s.regionsLeft = s, int64(len(regions)); len(regions) > 0 {
		s.enqueue(newMessage(opResync, 0, 0, 0))
	}
	m.publishLocked()
	return regions, nil
}

var errDropped = errors.New("the standby was too slow, or is no longer needed")

// with calls f with the lock held, unless s has been dropped.
func (p *Primary) with(s *standby, f func() error) error {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	if p.standbys[s.node] != s {
		return errDropped
	}
	return f()
}

func (p *Primary) send(ctx context.Context, s *standby, conn net.Conn) error {
	for out := bufio.NewWriterSize(conn, 16<<10); ; { // one TLS record
		var msg message
		p.m.mu.Lock()
		if len(s.queue) > 0 {
			if s.queued > MaxIO { // a write or the resynchronization may wait for room
				p.m.progress.Broadcast()
			}
			msg, s.queue[0] = s.queue[0], nil
			s.queue, s.queued = s.queue[1:], s.queued-len(msg)
		}
		p.m.mu.Unlock()
		if msg != nil {
			if _, err := out.Write(msg); err != nil {
				return err
			}
			continue
		}
		if err := out.Flush(); err != nil {
			return err
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return errDropped
		}
	}
}

func (p *Primary) receiveLocked(s *standby, msg message) error {
	switch o := msg.op(); {
	case o == opAck && !s.flushed():
		took := time.Since(s.pending[0])
		if s.pending = s.pending[1:]; !s.counted && (s.flushed() || took < patience) { // it keeps up
			p.countLocked(s)
		}
		p.confirmLocked()
	case o == opSums && len(s.sums) == 0:
		s.sums <- msg.body()
	case o == opFetch:
		reply, err := p.m.intactLocked(msg.at())
		if reply != nil && s.queued < maxQueued/2 { // otherwise it asks again
			s.enqueue(reply)
			signal(s.wake)
		}
		return err
	case o == opWrite && msg.n() == 1 && s.regionsLeft == 0:
		return p.m.repairLocked(msg)
	default:
		return unexpected(msg)
	}
	return nil
}

// resync sends the blocks of regions whose checksums differ at s. A block that is written meanwhile reaches s in any case.
func (p *Primary) resync(ctx context.Context, s *standby, regions []int64) error {
	for _, region := range regions {
		if err := p.with(s, func() error { s.enqueue(newMessage(opCompare, region, 0, 0)); return nil }); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return errDropped
		case theirs := <-s.sums:
			if err := p.resyncRegion(ctx, s, region*regionBlocks, theirs); err != nil {
				return err
			}
		}
	}
	return p.with(s, func() error { s.request(newMessage(opFlush, 0, 0, 0)); return nil }) // its acknowledgment gets s counted
}

func (p *Primary) resyncRegion(ctx context.Context, s *standby, at int64, theirs []byte) error {
	for step := min(maxRun, regionBlocks); len(theirs) > 0; at, theirs = at+step, theirs[step*sumSize:] {
		sent := 0
		err := p.with(s, func() (err error) {
			for s.queued > maxQueued {
				if p.waitLocked(time.Time{}); p.standbys[s.node] != s {
					return errDropped
				}
			}
			sent, err = p.sendDifferencesLocked(s, at, theirs[:step*sumSize])
			if !p.quorumLocked(func(*standby) bool { return true }) {
				sent = 0 // flushes wait for this standby, so it is not throttled
			}
			return err
		})
		if err == nil && sent > 0 {
			err = p.m.cfg.Throttle(ctx, sent)
		}
		if err != nil {
			return err
		}
	}
	return p.with(s, func() error { s.regionsLeft--; p.m.publishLocked(); return nil })
}

// sendDifferencesLocked queues the blocks from at whose checksums are not theirs, and returns their size. A corrupt block keeps
// its checksum, so it stays detectable.
func (p *Primary) sendDifferencesLocked(s *standby, at int64, theirs []byte) (sent int, err error) {
	own := make([]byte, len(theirs))
	if err := readSparse(p.m.disk.sums, own, at*sumSize); err != nil {
		return 0, p.m.checkLocked(err)
	}
	for i, end := int64(0), int64(0); i < count(own); i = max(end, i+1) {
		hole := entry(own, i) == empty
		for end = i; entry(own, end) != entry(theirs, end) && (entry(own, end) == empty) == hole; {
			end++
		}
		if end == i {
			continue
		}
		msg := newWrite(at+i, end-i)
		corrupt, err := p.m.readLocked(at+i, msg.sums(), msg.data())
		if err == nil && hole && len(corrupt) > 0 {
			err = p.m.restoreSumsLocked(msg, theirs[i*sumSize:])
		}
		if err != nil {
			return 0, err
		}
		if sent += len(msg.data()); hole && len(corrupt) == 0 {
			msg = newMessage(opDiscard, at+i, end-i, 0)
		}
		s.enqueue(msg)
	}
	return sent, nil
}
