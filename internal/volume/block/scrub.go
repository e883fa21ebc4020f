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

// restoreSumsLocked replaces the erased checksums of the blocks in msg with those of another copy, where they match the data.
func (m *Member) restoreSumsLocked(msg message, theirs []byte) error {
	for i := range msg.n() {
		if sum := m.disk.sum(msg.data()[i*Size:][:Size]); sum == entry(theirs, i) {
			le.PutUint64(msg.sums()[i*sumSize:], sum)
		}
	}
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
	c := m.disk
	if c == nil {
		return
	}
	c.image.Evict()
	for region := int64(0); region < count(c.digests); region++ {
		if entry(c.digests, region) != empty && m.scrubRegionLocked(ctx, region) != nil {
			return
		}
	}
	_ = m.checkLocked(c.save(func(s *state) { s.Scrubbed = time.Now().Unix() }))
}

// scrubRegionLocked releases the lock while it is throttled. It skips holes if the region's digest vouches for them.
func (m *Member) scrubRegionLocked(ctx context.Context, region int64) error {
	c, step := m.disk, min(maxRun/8, regionBlocks)
	sums, err := c.regionSums(region)
	vouched := c.sum(sums) == entry(c.digests, region)
	for i := int64(0); i < regionBlocks && err == nil; i += step {
		if vouched && allZero(sums[i*sumSize:][:step*sumSize]) {
			continue
		}
		full := len(m.corrupt) >= maxCorrupt
		m.mu.Unlock()
		if err = m.cfg.Throttle(ctx, int(step*Size)); full {
			err, i = pause.For(ctx, upkeepEvery), i-step
		}
		if m.mu.Lock(); m.disk != c {
			return ErrClosed
		}
		if buf := newWrite(region*regionBlocks+i, step); !full && err == nil {
			_, err = m.readLocked(buf.at(), buf.sums(), buf.data())
		}
	}
	return err
}
