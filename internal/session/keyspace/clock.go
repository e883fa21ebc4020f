package keyspace

import (
	"math"
	"strconv"
)

// A keyspace's time only runs forward, and does not follow a wall clock that jumps, so a TTL is a
// true duration. The jumps add up to the skew, which converts the dates that clients send and
// receive: date = time + skew.

// Skew returns how many ms the date is ahead of the keyspace's time.
func (s *Space) Skew() int64 { return s.skew }

// SkewCommand returns the command that sets the skew. Keys keep their TTLs.
func SkewCommand(ms int64) [][]byte { return words("HOLDFAST.SKEW", strconv.FormatInt(ms, 10)) }

func (c *Call) setSkew() {
	if ms, ok := c.number(1); ok {
		c.s.skew = ms
		c.ok()
	}
}

// shift adds ms to a time or date. A positive one stays positive, because an expiry of 0 means none.
func shift(at, ms int64) int64 {
	switch {
	case at <= 0:
		return at
	case ms > 0 && at > math.MaxInt64-ms:
		return math.MaxInt64
	}
	return max(at+ms, 1)
}
