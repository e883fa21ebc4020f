package driver

import (
	"maps"
	"slices"
	"time"
)

// SetRisk says why this member, as a standby, could not take part in a failover. It holds until the next call with the same topic.
// An empty text clears it.
func (b *Base) SetRisk(topic, text string) {
	if b.risks == nil {
		b.risks = map[string]string{}
	}
	if b.risks[topic] = text; text == "" {
		delete(b.risks, topic)
	}
}

// risk returns one of the current risks, or "".
func (b *Base) risk() string {
	if len(b.risks) == 0 {
		return ""
	}
	return b.risks[slices.Min(slices.Collect(maps.Keys(b.risks)))]
}

const (
	// FullDisk is the free space below which a server cannot extend a table.
	FullDisk = 1 << 20
	// standbyRoom is what a standby needs to take over. Disks often fill together, and a successor must not be full a moment later.
	standbyRoom = 64 << 20
	// fullAfter is the number of checks for which a primary's disk may be full. The temporary files of one query fill it more briefly.
	fullAfter = 3
)

// NoteSpace records a check of the disk's free space, in bytes.
func (b *Base) NoteSpace(free uint64) {
	if b.fullChecks++; free >= FullDisk {
		b.fullChecks = 0
	}
	b.SetRisk("disk", "")
	if free < standbyRoom {
		b.SetRisk("disk", "its disk is almost full")
	}
}

// primaryRisk returns why this member, as the primary, should hand over, or "".
func (b *Base) primaryRisk() string {
	if b.fullChecks < fullAfter {
		return ""
	}
	return "its disk is full"
}

// replayTimeout is how long a standby that has log to replay may stay at one position.
const replayTimeout = 15 * time.Second

// replay is where a standby's replay stands, and since when it has had more to do. since is zero if it has not.
type replay struct {
	position uint64
	since    time.Time
}

// NoteReplay records the position up to which a standby has replayed, and whether it has more to replay. It sets a risk while
// replay makes no progress.
func (b *Base) NoteReplay(position uint64, behind bool) {
	switch {
	case !behind:
		b.replay = replay{}
	case b.replay.since.IsZero() || position != b.replay.position:
		b.replay = replay{position, time.Now()}
	}
	b.SetRisk("replay", "")
	if behind && time.Since(b.replay.since) >= replayTimeout {
		b.SetRisk("replay", "its replay has made no progress for "+replayTimeout.String())
	}
}
