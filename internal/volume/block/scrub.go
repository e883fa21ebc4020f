package block

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

const (
	scrubEvery = 7 * 24 * time.Hour
	// maxCorrupt bounds the blocks that wait for their repair. A scrub pauses while there are that many.
	maxCorrupt = 4096
)

// readLocked is diskCopy.read, and schedules the repair of the corrupt blocks.
func (m *Member) readLocked(at int64, sums, data []byte) ([]int64, error) {
	corrupt, err := m.disk.read(at, sums, data)
	for _, block := range corrupt {
		if len(m.corrupt) < maxCorrupt+maxRun {
			m.corrupt[block] = true
		}
	}
	return corrupt, m.checkLocked(err)
}

// intactLocked returns an opWrite with a block, or nil if that is corrupt.
func (m *Member) intactLocked(block int64) (message, error) {
	msg := newWrite(block, 1)
	if corrupt, err := m.readLocked(block, msg.sums(), msg.data()); err != nil || len(corrupt) > 0 {
		return nil, err
	}
	return msg, nil
}

// fetchLocked asks the current standbys for blocks.
func (p *Primary) fetchLocked(blocks []int64) {
	for _, s := range p.standbys {
		for _, block := range blocks {
			if s.regionsLeft == 0 && s.queued < 2*maxQueued {
				s.enqueue(newMessage(opFetch, block, 0, 0))
			}
		}
	}
}

// repairLocked stores a standby's block, unless the primary's own is intact or has been overwritten.
func (m *Member) repairLocked(msg message) error {
	if own, err := m.intactLocked(msg.at()); err != nil || own != nil {
		return err
	}
	defer m.progress.Broadcast()
	return m.checkLocked(m.disk.write(msg.at(), msg.sums(), msg.data()))
}

// keepUp does the periodic work until ctx is done.
func (m *Member) keepUp(ctx context.Context) {
	for pause.For(ctx, upkeepEvery) == nil {
		m.mu.Lock()
		m.checkpointLocked()
		corrupt, u := m.stillCorruptLocked(), m.upstream
		if p := m.primary; p != nil {
			p.fetchLocked(corrupt)
			for _, s := range p.standbys {
				if signal(s.wake); !s.flushed() && time.Since(s.pending[0]) > stuckAfter {
					p.dropLocked(s)
				}
			}
		}
		m.publishLocked()
		m.mu.Unlock()
		for _, block := range corrupt {
			if u != nil {
				_, _ = u.conn.Write(newMessage(opFetch, block, 0, 0)) // Serve notices a broken connection
			}
		}
	}
}

// checkpointLocked marks the idle regions clean, which shortens the recovery after a crash.
func (m *Member) checkpointLocked() {
	if c := m.disk; c != nil {
		if idle := c.idleRegions(); len(idle) > 0 && m.syncLocked(c.image, c.sums) == nil {
			_ = m.checkLocked(c.markClean(idle))
		}
	}
}

// stillCorruptLocked counts the blocks that have been repaired, and returns the others.
func (m *Member) stillCorruptLocked() []int64 {
	for block := range m.corrupt {
		if m.disk == nil {
			return nil
		}
		if msg, _ := m.intactLocked(block); msg != nil { // an error closes the copy
			delete(m.corrupt, block)
			m.repaired++
		}
	}
	return slices.Sorted(maps.Keys(m.corrupt))
}

// scrubWhenDue scrubs a new copy after a minute, and from then on at intervals.
func (m *Member) scrubWhenDue(ctx context.Context) {
	for pause.For(ctx, time.Minute) == nil {
		if time.Since(m.Status().Scrubbed).Abs() >= scrubEvery {
			m.scrub(ctx)
		}
	}
}

// scrub verifies all blocks that hold data. It gives up if the copy is closed.
func (m *Member) scrub(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, step := m.disk, min(maxRun, regionBlocks)
	if c == nil {
		return
	}
	c.image.Evict()
	buf := newWrite(0, step)
	for at := int64(0); at < count(c.digests)*regionBlocks; at += step {
		if entry(c.digests, at/regionBlocks) == empty {
			continue
		}
		if _, err := m.readLocked(at, buf.sums(), buf.data()); err != nil {
			return
		}
		for full := true; full; {
			full = len(m.corrupt) >= maxCorrupt
			m.mu.Unlock()
			err := m.cfg.Throttle(ctx, len(buf.data()))
			if full {
				err = pause.For(ctx, upkeepEvery)
			}
			if m.mu.Lock(); err != nil || m.disk != c {
				return
			}
		}
	}
	_ = m.checkLocked(c.save(func(s *state) { s.Scrubbed = time.Now().Unix() }))
}
