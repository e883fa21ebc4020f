package mysql

import (
	"cmp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// gtidSet maps the origin of transactions to sorted, disjoint ranges of their sequence numbers, including both ends.
type gtidSet map[string][][2]uint64

// add inserts a range.
func (s gtidSet) add(origin string, first, last uint64) {
	ranges := append(s[origin], [2]uint64{first, last})
	slices.SortFunc(ranges, func(a, b [2]uint64) int { return cmp.Compare(a[0], b[0]) })
	merged := ranges[:1]
	for _, r := range ranges[1:] {
		if top := &merged[len(merged)-1]; r[0] <= top[1]+1 {
			top[1] = max(top[1], r[1])
		} else {
			merged = append(merged, r)
		}
	}
	s[origin] = merged
}

// contains reports whether other is a subset of s.
func (s gtidSet) contains(other gtidSet) bool {
	for origin, ranges := range other {
		for _, r := range ranges {
			if !slices.ContainsFunc(s[origin], func(has [2]uint64) bool { return has[0] <= r[0] && r[1] <= has[1] }) {
				return false
			}
		}
	}
	return true
}

// transactions describes a member's log.
type transactions struct {
	Position holdfast.DatabasePosition `json:"position"`
	All      gtidSet                   `json:"all"`
	// Last is a subset of All. Any log that contains it contains this whole log.
	Last gtidSet `json:"-"`
	// Purged is the subset of All that cannot be sent to standbys, if the flavor knows it.
	Purged gtidSet `json:"purged,omitempty"`
	// settled is a number that only a reset of the log lowers. It is 0 in MySQL, whose offset counts transactions that may yet fail.
	settled uint64
}

// parseMySQLSet parses lists such as "uuid:1-5:7:tag:1,uuid:3". It ignores the thread IDs in gtid_owned, as in "uuid:8#12".
func parseMySQLSet(text string) gtidSet {
	set := gtidSet{}
	for entry := range strings.SplitSeq(text, ",") {
		fields := strings.Split(strings.TrimSpace(entry), ":")
		origin := fields[0]
		for _, field := range fields[1:] {
			field, _, _ = strings.Cut(field, "#")
			from, to, _ := strings.Cut(field, "-")
			if first := driver.Number(from); first == 0 {
				origin = fields[0] + ":" + field
			} else {
				set.add(origin, first, max(first, driver.Number(to)))
			}
		}
	}
	return set
}

// mysqlTransactions describes a log whose timelines are the sequence numbers of the origin marker.
func mysqlTransactions(all, purged gtidSet, marker string) transactions {
	t := transactions{All: all, Last: all, Purged: purged}
	for origin, ranges := range all {
		for _, r := range ranges {
			if t.Position.Offset += r[1] - r[0] + 1; origin == marker {
				t.Position.Timeline = uint32(r[1])
			}
		}
	}
	return t
}

// MariaDB's server IDs. A primary's is timelineIDs plus its timeline. A standby has a random one from standbyIDs, which is also
// its replication domain, so that a write there does not collide with the primary's sequence.
const timelineIDs, standbyIDs = 1 << 30, 1 << 31

// mariadbGTID is a transaction's ID. Sequence numbers count per domain, across servers.
type mariadbGTID struct {
	text                     string
	domain, server, sequence uint64
}

// parseMariaDBList parses lists such as "0-1-100,0-2-105".
func parseMariaDBList(text string) (all []mariadbGTID) {
	for entry := range strings.SplitSeq(text, ",") {
		entry = strings.TrimSpace(entry)
		if parts := strings.Split(entry, "-"); len(parts) == 3 {
			all = append(all, mariadbGTID{entry, driver.Number(parts[0]), driver.Number(parts[1]), driver.Number(parts[2])})
		}
	}
	return all
}

func (g mariadbGTID) addTo(s gtidSet) {
	s.add(g.text[:strings.LastIndexByte(g.text, '-')], 0, g.sequence)
}

// latest returns the last GTID of each domain.
func latest(all []mariadbGTID) map[uint64]mariadbGTID {
	last := map[uint64]mariadbGTID{}
	for _, g := range all {
		if g.sequence >= last[g.domain].sequence {
			last[g.domain] = g
		}
	}
	return last
}

// mariadbTransactions describes the log that has the given last GTID for each domain and server.
func mariadbTransactions(state []mariadbGTID) transactions {
	t := transactions{All: gtidSet{}, Last: gtidSet{}}
	for _, g := range state {
		if g.addTo(t.All); timelineIDs <= g.server && g.server < standbyIDs {
			t.Position.Timeline = max(t.Position.Timeline, uint32(g.server-timelineIDs))
		}
	}
	for _, g := range latest(state) {
		if g.addTo(t.Last); g.domain < standbyIDs { // writes on a standby must not win it an election
			t.Position.Offset += g.sequence
		}
	}
	t.settled = t.Position.Offset
	return t
}
