package keyspace

import "github.com/holdfast/holdfast/internal/session/resp"

// Reading is a parsed XREAD.
type Reading struct {
	Count int64
	Block int64 // ms; -1: does not wait
	Keys  int   // index of the first key among the arguments; as many IDs follow the keys
}

// ParseRead parses the options of XREAD. fault is the error reply, or "" if they are valid.
func ParseRead(args [][]byte) (r Reading, fault string) {
	r = Reading{Block: -1}
	for i := 1; i < len(args); i++ {
		a, more := args[i], i+1 < len(args)
		var n int64
		var ok bool
		switch {
		case is(a, "STREAMS"):
			if rest := len(args) - i - 1; rest == 0 || rest%2 != 0 {
				return r, "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified."
			}
			r.Keys = i + 1
			return r, ""
		case (is(a, "COUNT") || is(a, "BLOCK")) && more:
			n, ok = parseInt(args[i+1])
		default:
			return r, errSyntax
		}
		switch {
		case !ok && is(a, "BLOCK"):
			return r, "ERR timeout is not an integer or out of range"
		case !ok:
			return r, errNotInt
		case is(a, "BLOCK"):
			if r.Block = n; n < 0 {
				return r, "ERR timeout is negative"
			}
		default:
			r.Count = n
		}
		i++
	}
	return r, errSyntax
}

// xread replies with the available entries. Blocking is handled by the server.
func (c *Call) xread() {
	r, fault := ParseRead(c.Args)
	if fault != "" {
		c.fail(fault)
		return
	}
	rest := c.Args[r.Keys:]
	n := len(rest) / 2
	parts := make([][]entry, n)
	full := 0
	for i := range n {
		s, _, ok := objectAt[*stream](c, rest[i], streamKind)
		if !ok {
			return
		}
		if string(rest[n+i]) == "$" {
			continue
		}
		after, ok := parseID(rest[n+i], 0)
		if !ok {
			c.fail("ERR Invalid stream ID specified as stream command argument")
			return
		}
		if s == nil || after == maxID {
			continue
		}
		parts[i] = s.entries[s.from(after.next()):]
		if r.Count > 0 {
			parts[i] = parts[i][:min(r.Count, int64(len(parts[i])))]
		}
		if len(parts[i]) > 0 {
			full++
		}
	}
	if full == 0 {
		c.Out = resp.AppendNullArray(c.Out, c.Proto)
		return
	}
	if c.Proto >= 3 {
		c.Out = resp.AppendMap(c.Out, c.Proto, full)
	} else {
		c.array(full)
	}
	for i, part := range parts {
		if len(part) == 0 || c.exhausted() {
			continue
		}
		if c.Proto < 3 {
			c.array(2)
		}
		c.bulk(rest[i])
		c.array(len(part))
		for j := range part {
			c.entry(&part[j])
		}
	}
}

// LastID returns the ID that $ currently means for a stream.
func (s *Space) LastID(db int, key []byte, now int64) []byte {
	p := s.find(s.db(db, false), key)
	if p.rec == nil || expired(p.rec, now) || p.rec.kind() != streamKind {
		return []byte("0-0")
	}
	return s.heap.all[p.rec.size()].(*stream).last.append(nil)
}
