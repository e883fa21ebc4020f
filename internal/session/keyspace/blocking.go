package keyspace

import (
	"math"
	"slices"

	"github.com/holdfast/holdfast/internal/session/resp"
)

// In the keyspace a blocking command never waits, as inside a transaction. The server waits until
// a key has elements, and then submits the command with PopCommand.
var blockingCommands = []Command{
	{Name: "BLPOP", Arity: -3, First: 1, Last: -2, Step: 1, Write: true, level1: true, awaits: listKind, run: func(c *Call) { c.blpop(true) }},
	{Name: "BRPOP", Arity: -3, First: 1, Last: -2, Step: 1, Write: true, level1: true, awaits: listKind, run: func(c *Call) { c.blpop(false) }},
	{Name: "BZPOPMIN", Arity: -3, First: 1, Last: -2, Step: 1, Write: true, level1: true, awaits: zsetKind, run: func(c *Call) { c.bzpop(false) }},
	{Name: "BZPOPMAX", Arity: -3, First: 1, Last: -2, Step: 1, Write: true, level1: true, awaits: zsetKind, run: func(c *Call) { c.bzpop(true) }},
	{Name: "BLMOVE", Arity: 6, First: 1, Last: 2, Write: true, level1: true, awaits: listKind, run: (*Call).blmove},
	{Name: "BRPOPLPUSH", Arity: 4, First: 1, Last: 2, Write: true, level1: true, awaits: listKind, run: (*Call).blmove},
	{Name: "HOLDFAST.POP", Arity: -5, Write: true, Internal: true, run: (*Call).attemptPop},
	{Name: "HOLDFAST.UNPOP", Arity: -4, Write: true, Internal: true, run: (*Call).unpop},
}

// Blocks reports whether a client may have to wait for the command. Such a command is a pop if it
// is a Write, and otherwise XREAD.
func (c *Command) Blocks() bool { return c.awaits > stringKind }

// Pop is a parsed blocking pop.
type Pop struct {
	Keys    [][]byte // that it takes from, in order of preference
	Timeout int64    // ms; 0: none
}

func parsePop(cmd *Command, args [][]byte) (p Pop, fault string) {
	if p.Keys = args[1 : len(args)-1]; cmd.Arity > 0 { // a move
		p.Keys = p.Keys[:1]
		if _, _, ok := moveEnds(args); !ok {
			return p, errSyntax
		}
	}
	seconds, ok := parseFloat(args[len(args)-1])
	switch {
	case !ok:
		return p, "ERR timeout is not a float or out of range"
	case seconds < 0:
		return p, "ERR timeout is negative"
	case seconds*1000 >= math.MaxInt64:
		return p, "ERR timeout is out of range"
	}
	p.Timeout = int64(math.Ceil(seconds * 1000))
	return p, ""
}

// CheckPop parses a blocking pop and checks the types of its keys. fault is the error reply, or "".
// It changes nothing.
func (s *Space) CheckPop(cmd *Command, c *Call) (p Pop, fault string) {
	if c.Legacy {
		return p, errLegacy
	}
	if p, fault = parsePop(cmd, c.Args); fault != "" {
		return p, fault
	}
	for _, key := range p.Keys {
		if r := s.find(s.dbs[c.DB], key).rec; r != nil && !expired(r, max(c.Now, s.clock)) {
			if r.kind() != cmd.awaits {
				fault = errWrongType
			}
			break
		}
	}
	return p, fault
}

// Available returns the number of elements at key, or 0 if it is not of the type that cmd waits for.
func (s *Space) Available(cmd *Command, db int, key []byte) int {
	r := s.find(s.dbs[db], key).rec
	if r == nil || expired(r, s.clock) || r.kind() != cmd.awaits {
		return 0
	}
	return s.heap.all[r.size()].len()
}

// PopCommand returns the command that attempts a blocking pop, and passes the result and id to
// Hooks.Popped. Unlike a reply, that result also arrives after the log has given up on the batch.
func PopCommand(id string, args [][]byte) [][]byte { return append(words("HOLDFAST.POP", id), args...) }

func words(all ...string) [][]byte {
	out := make([][]byte, len(all))
	for i, word := range all {
		out[i] = bytesOf(word)
	}
	return out
}

func (c *Call) attemptPop() {
	sub := Call{Args: c.Args[2:], DB: c.DB, Now: c.Now, Proto: c.Proto}
	if cmd := Lookup(sub.Args[0]); cmd != nil && cmd.Write && cmd.Blocks() && cmd.Takes(len(sub.Args)) {
		p, _ := parsePop(cmd, sub.Args)
		if i := slices.IndexFunc(p.Keys, func(key []byte) bool { return c.s.Available(cmd, c.DB, key) > 0 }); i >= 0 {
			sub.Args = slices.Concat(sub.Args[:1], sub.Args[1+i:]) // an earlier key may have got another type meanwhile
			c.s.Execute(cmd, &sub)
		}
	}
	if c.s.hooks.Popped != nil {
		c.s.hooks.Popped(string(c.Args[1]), sub.Out, sub.undo)
	}
	c.ok()
}

// unpop puts a popped element back, even if the keyspace has filled up meanwhile.
func (c *Call) unpop() {
	sub := Call{Args: c.Args[1:], DB: c.DB, Now: c.Now, Proto: c.Proto, Out: c.Out, ignoreLimits: true}
	c.s.dispatch(&sub)
	c.Out = sub.Out
}

// source returns the first existing key of a blocking pop. If it reports false, it has replied.
func source[T object](c *Call) (o T, p place, key []byte, ok bool) {
	pop, fault := parsePop(c.cmd, c.Args)
	if fault != "" {
		c.fail(fault)
		return o, p, nil, false
	}
	for _, key := range pop.Keys {
		if o, p, ok = objectAt[T](c, key, c.cmd.awaits); !ok || p.rec != nil {
			return o, p, key, ok
		}
	}
	c.Out = resp.AppendNullArray(c.Out, c.Proto)
	return o, p, nil, false
}

func (c *Call) blpop(front bool) {
	l, p, key, ok := source[*list](c)
	if !ok {
		return
	}
	before := l.weight()
	element := l.pop(front)
	c.changed(p, key, l, before, onList, atEnd(front, "lpop", "rpop"))
	c.array(2)
	c.bulk(key)
	c.bulk(bytesOf(element))
	c.undo = words("HOLDFAST.UNPOP", atEnd(front, "LPUSH", "RPUSH"), string(key), element)
}

func (c *Call) bzpop(highest bool) {
	z, p, key, ok := source[*zset](c)
	if !ok {
		return
	}
	before := z.weight()
	s := z.pop(highest)
	c.changed(p, key, z, before, onZset, atEnd(!highest, "zpopmin", "zpopmax"))
	c.array(3)
	c.bulk(key)
	c.bulk(bytesOf(s.member))
	c.double(s.score)
	c.undo = words("HOLDFAST.UNPOP", "ZADD", string(key), "NX", string(resp.FormatDouble(nil, s.score)), s.member)
}

// blmove needs no undo, because the element stays in the destination.
func (c *Call) blmove() {
	if _, fault := parsePop(c.cmd, c.Args); fault != "" {
		c.fail(fault)
		return
	}
	c.lmove()
}
