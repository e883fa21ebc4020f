package keyspace

import (
	"bytes"
	"math"
	"strconv"

	"github.com/holdfast/holdfast/internal/session/resp"
)

// Command describes a keyspace command.
type Command struct {
	Name  string // upper case
	Arity int    // argument count including the name; -n means at least n
	Write bool   // it may change the state
	First int    // the first argument that is a key; 0: none
	Last  int    // the last one; negative counts from the end
	Step  int    // distance between keys

	Internal bool // not for clients

	grows  bool // may need memory, so it is refused when the keyspace is full
	script bool // a scripting command; not allowed inside scripts
	level1 bool // see Call.Legacy
	awaits kind // the type of key that it may block for
	run    func(*Call)
}

// Call is one execution of a command.
type Call struct {
	Args  [][]byte // name and arguments; not retained
	DB    int
	Now   int64        // leader time, ms since 1970
	Proto resp.Version // of the reply
	Out   []byte       // the reply is appended to it
	// Legacy means that a replica without the commands and Lua libraries of level 1 executes the
	// call too, or did so in the past. The call must have the same effect here.
	Legacy bool

	s   *Space
	cmd *Command
	db  *db

	replyAt      int      // where its reply begins in Out
	ignoreLimits bool     // called by a script that has already written, which must not stop halfway
	refused      bool     // the keyspace is full
	wrote        bool     // this script has run a write command
	undo         [][]byte // the command that reverts a blocking pop
}

// Lookup returns the command with this case-insensitive name, or nil.
func Lookup(name []byte) *Command {
	var upper [24]byte
	if len(name) > len(upper) {
		return nil
	}
	for i, c := range name {
		if 'a' <= c && c <= 'z' {
			c -= 'a' - 'A'
		}
		upper[i] = c
	}
	return commands[string(upper[:len(name)])]
}

// Takes reports whether n arguments, including the name, match the command's arity.
func (c *Command) Takes(n int) bool { return n == c.Arity || c.Arity < 0 && n >= -c.Arity }

// Commands calls yield for each command, in no order.
func Commands(yield func(*Command) bool) {
	for _, c := range commands {
		if !yield(c) {
			return
		}
	}
}

// Keys calls f for each key among args.
func (c *Command) Keys(args [][]byte, f func(key []byte)) {
	if c.First == 0 {
		return
	}
	last := c.Last
	if last < 0 {
		last += len(args)
	}
	for i := c.First; i <= last && i < len(args); i += c.Step {
		f(args[i])
	}
}

var commands = map[string]*Command{}

// Build the command table from the per-type lists.
var _ = func() int {
	for _, part := range [][]Command{
		stringCommands, counterCommands, keyCommands, expiryCommands, hashCommands, setCommands, zsetCommands, zrangeCommands,
		listCommands, streamCommands, scanCommands, serverCommands, execCommands, scriptCommands, blockingCommands, presenceCommands,
	} {
		for i := range part {
			c := &part[i]
			if c.First != 0 && c.Step == 0 {
				c.Last, c.Step = max(c.First, c.Last), 1
			}
			commands[c.Name] = c
		}
	}
	return 0
}()

// Error replies shared by several commands.
const (
	errSyntax    = "ERR syntax error"
	errWrongType = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errNotInt    = "ERR value is not an integer or out of range"
	errNotFloat  = "ERR value is not a valid float"
	errLegacy    = "TRYAGAIN this command is available once all nodes of the session store are upgraded"
	errNoKey     = "ERR no such key"
)

func (c *Call) fail(text string) { c.Out = resp.AppendError(c.Out, text) }
func (c *Call) ok()              { c.Out = resp.AppendOK(c.Out) }
func (c *Call) int(n int64)      { c.Out = resp.AppendInt(c.Out, n) }
func (c *Call) bulk(b []byte)    { c.Out = resp.AppendBulk(c.Out, b) }
func (c *Call) null()            { c.Out = resp.AppendNull(c.Out, c.Proto) }
func (c *Call) array(n int)      { c.Out = resp.AppendArray(c.Out, n) }
func (c *Call) double(f float64) { c.Out = resp.AppendDouble(c.Out, c.Proto, f) }
func (c *Call) flag(yes bool) {
	if yes {
		c.int(1)
	} else {
		c.int(0)
	}
}

// get looks up a key for reading. An expired key counts as missing.
func (c *Call) get(key []byte) record {
	p := c.s.find(c.db, key)
	if p.rec == nil || expired(p.rec, c.Now) {
		return nil
	}
	return p.rec
}

// find looks up a key for reading, or for modification in a write command.
func (c *Call) find(key []byte) place {
	if c.cmd.Write {
		return c.s.edit(c.db, key, c.Now)
	}
	p := c.s.find(c.db, key)
	if p.rec != nil && expired(p.rec, c.Now) {
		p.rec = nil
	}
	return p
}

// findKind is like find, but fails the command if the key has another type.
func (c *Call) findKind(key []byte, k kind) (place, bool) {
	p := c.find(key)
	if p.rec != nil && p.rec.kind() != k {
		c.fail(errWrongType)
		return p, false
	}
	return p, true
}

// objectAt returns the T at key, or nil if the key does not exist. It reports false if the key has
// another type.
func objectAt[T object](c *Call, key []byte, k kind) (T, place, bool) {
	var zero T
	p, ok := c.findKind(key, k)
	if !ok || p.rec == nil {
		return zero, p, ok
	}
	return c.s.heap.all[p.rec.size()].(T), p, true
}

// create puts o, which is empty, at key.
func (c *Call) create(p *place, key []byte, o object) bool {
	if !c.fits(key, 0) {
		return false
	}
	n := c.s.heap.add(o)
	if c.s.write(c.db, p, key, o.kind(), n) == nil {
		c.s.heap.remove(n)
		c.fail("OOM out of addresses")
		return false
	}
	c.s.heap.bytes += o.weight()
	return true
}

// changed records a change to the object at p, whose previous weight is before, and removes the
// object if it is empty. It publishes keyspace events for the change and the removal.
func (c *Call) changed(p place, key []byte, o object, before int64, class events, event string) {
	c.s.heap.bytes += o.weight() - before
	if o, ok := o.(interface{ settle() }); ok {
		o.settle()
	}
	c.s.touch(p.rec)
	c.s.notify(c.DB, class, event, key)
	if o.len() == 0 {
		c.s.remove(c.db, p)
		c.s.notify(c.DB, onGeneric, "del", key)
	}
}

// fits checks the sizes of a key and a value.
func (c *Call) fits(key []byte, value int) bool {
	switch {
	case len(key) > c.s.limits.Key:
		c.fail("ERR key is longer than " + strconv.Itoa(c.s.limits.Key) + " bytes")
	case value > c.s.limits.Value:
		c.fail("ERR value is longer than " + strconv.Itoa(c.s.limits.Value) + " bytes")
	default:
		return true
	}
	return false
}

// setString stores a string, which may be part of one of the arguments.
func (c *Call) setString(p *place, key, value []byte) bool {
	if !c.fits(key, len(value)) {
		return false
	}
	r := c.s.write(c.db, p, key, stringKind, len(value))
	if r == nil {
		c.fail("OOM out of addresses")
		return false
	}
	copy(r.str(), value)
	return true
}

// parseInt parses an integer by Redis's rules.
func parseInt(b []byte) (int64, bool) {
	if len(b) == 0 || len(b) > 20 || len(b) > 1 && (b[0] == '0' || b[0] == '-' && b[1] == '0') || b[0] == '+' {
		return 0, false
	}
	var n uint64
	digits := bytes.TrimPrefix(b, []byte("-"))
	if len(digits) == 0 {
		return 0, false
	}
	for _, ch := range digits {
		d := uint64(ch - '0')
		if d > 9 || n > (math.MaxUint64-d)/10 {
			return 0, false
		}
		n = n*10 + d
	}
	if len(digits) < len(b) {
		return -int64(n), n <= 1<<63
	}
	return int64(n), n <= math.MaxInt64
}

// number parses argument i as an integer, or fails the command.
func (c *Call) number(i int) (int64, bool) {
	n, ok := parseInt(c.Args[i])
	if !ok {
		c.fail(errNotInt)
	}
	return n, ok
}

// parseFloat parses a floating-point number by Redis's rules.
func parseFloat(b []byte) (float64, bool) {
	if len(b) == 0 || bytes.ContainsAny(b, "_ ") {
		return 0, false
	}
	f, err := strconv.ParseFloat(string(b), 64)
	return f, err == nil && !math.IsNaN(f)
}

// is reports whether arg equals the upper-case word, ignoring case.
func is(arg []byte, word string) bool {
	if len(arg) != len(word) {
		return false
	}
	for i := range arg {
		ch := arg[i]
		if 'a' <= ch && ch <= 'z' {
			ch -= 'a' - 'A'
		}
		if ch != word[i] {
			return false
		}
	}
	return true
}
