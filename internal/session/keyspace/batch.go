package keyspace

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/holdfast/holdfast/internal/session/resp"
)

// A batch is a group of commands from one node, and one entry of the replicated log. Its layout by
// byte offset is:
//
//	0   leader time in Unix ms, filled in by the leader
//	8   origin: the ID of the submitting process
//	16  sequence number within the origin, from 1
//	24  commands: protocol, database, argument count, length-prefixed arguments
//
// An origin's batches are applied in order and exactly once, so a batch that may have been lost can
// be resubmitted.
const batchHead = 24

// AppendBatch begins a batch.
func AppendBatch(out []byte, origin, sequence uint64) []byte {
	out = append(out, make([]byte, 8)...)
	out = binary.LittleEndian.AppendUint64(out, origin)
	return binary.LittleEndian.AppendUint64(out, sequence)
}

// Stamp fills in the leader's time.
func Stamp(batch []byte, now int64) { binary.LittleEndian.PutUint64(batch, uint64(now)) }

// Stamped returns the leader's time that a batch was stamped with.
func Stamped(batch []byte) int64 { return int64(binary.LittleEndian.Uint64(batch)) }

// AppendCommand adds a command to a batch.
func AppendCommand(out []byte, db int, proto resp.Version, args [][]byte) []byte {
	out = append(out, byte(proto)|level1Flag, byte(db))
	out = binary.AppendUvarint(out, uint64(len(args)))
	for _, a := range args {
		out = binary.AppendUvarint(out, uint64(len(a)))
		out = append(out, a...)
	}
	return out
}

// level1Flag is set in a command's protocol byte, unless Call.Legacy applies.
const level1Flag = 0x80

// MarkLegacy sets Call.Legacy in a command that AppendCommand wrote.
func MarkLegacy(command []byte) { command[0] &^= level1Flag }

var errBatch = errors.New("command batch is corrupt")

// decode reads the first command of in into c and returns the rest.
func (c *Call) decode(in []byte) ([]byte, error) {
	if len(in) < 3 || in[1] >= Databases {
		return nil, errBatch
	}
	c.Proto, c.DB, c.Legacy = resp.Version(in[0]&^level1Flag), int(in[1]), in[0]&level1Flag == 0
	count, n := binary.Uvarint(in[2:])
	in = in[2+max(n, 0):]
	c.Args = c.Args[:0]
	for range count {
		size, n := binary.Uvarint(in)
		if n <= 0 || size > uint64(len(in)-n) {
			return nil, errBatch
		}
		in = in[n:]
		c.Args = append(c.Args, in[:size:size])
		in = in[size:]
	}
	if len(c.Args) == 0 {
		return nil, errBatch
	}
	return in, nil
}

// Decode reads the first command written by AppendCommand into c and returns the rest of in. It
// returns nil for damaged input, so use it only on data from this process.
func (c *Call) Decode(in []byte) []byte {
	rest, _ := c.decode(in)
	return rest
}

// Outcome of applying a batch.
type Outcome int

// A batch was applied, was a duplicate, or arrived before its predecessor.
const (
	Applied Outcome = iota
	Repeated
	Early
)

// origins holds the last batch of each recently active origin.
type origins map[uint64]lastBatch

type lastBatch struct {
	sequence uint64
	at       int64 // leader time
}

// maxOrigins limits the tracked origins. The least recently active one is evicted first.
const maxOrigins = 1024

func (s *Space) admit(origin, sequence uint64, now int64) Outcome {
	last, known := s.origins[origin]
	switch {
	case sequence <= last.sequence:
		return Repeated
	case sequence != last.sequence+1:
		return Early
	}
	if s.origins == nil {
		s.origins = origins{}
	}
	if !known && len(s.origins) >= maxOrigins {
		delete(s.origins, s.origins.oldest())
	}
	s.origins[origin] = lastBatch{sequence, now}
	return Applied
}

func (o origins) oldest() uint64 {
	ids := make([]uint64, 0, len(o))
	for id := range o {
		ids = append(ids, id)
	}
	return slices.MinFunc(ids, func(a, b uint64) int {
		if d := o[a].at - o[b].at; d != 0 {
			return int(max(min(d, 1), -1))
		}
		if a < b {
			return -1
		}
		return 1
	})
}

// Apply executes the commands of a batch. If reply is not nil, it is called with each command's
// reply and must copy it.
func (s *Space) Apply(batch []byte, reply func([]byte)) (Outcome, error) {
	if len(batch) < batchHead {
		return 0, errBatch
	}
	now := max(Stamped(batch), s.clock)
	s.clock = now
	origin, sequence := binary.LittleEndian.Uint64(batch[8:]), binary.LittleEndian.Uint64(batch[16:])
	if o := s.admit(origin, sequence, now); o != Applied {
		return o, nil
	}
	c := &s.call
	var err error
	work := 0
	for in := batch[batchHead:]; len(in) > 0; {
		if in, err = c.decode(in); err != nil {
			return 0, err
		}
		c.Now, c.Out = now, c.Out[:0]
		if s.work = 0; work > 2*maxWork {
			c.fail(errBatchWork)
		} else {
			s.dispatch(c)
		}
		work += min(s.work, maxWork) // the excess may differ between replicas
		if reply != nil {
			reply(c.Out)
		}
	}
	if cap(c.Out) > 1<<20 {
		c.Out = nil
	}
	return Applied, nil
}

// dispatch validates and executes a decoded command. An invalid command gets an error reply.
func (s *Space) dispatch(c *Call) {
	cmd := Lookup(c.Args[0])
	switch {
	case cmd == nil:
		c.fail("ERR unknown command '" + string(c.Args[0]) + "'")
	case !cmd.Takes(len(c.Args)):
		c.cmd = cmd
		c.fail("ERR wrong number of arguments for '" + c.name() + "' command")
	default:
		s.Execute(cmd, c)
	}
}

// Watch is a key that a transaction depends on, with its version at the time of WATCH.
type Watch struct {
	DB      int
	Key     []byte
	Version uint32
}

// Version returns a key's current version, or 0 if it does not exist.
func (s *Space) Version(db int, key []byte, now int64) uint32 {
	p := s.find(s.db(db, false), key)
	if p.rec == nil || expired(p.rec, now) {
		return 0
	}
	return p.rec.version()
}

var execCommands = []Command{
	{Name: "HOLDFAST.EXEC", Arity: 3, Write: true, Internal: true, run: (*Call).exec},
	{Name: "HOLDFAST.SAY", Arity: 2, Internal: true, run: func(c *Call) { c.Out = append(c.Out, c.Args[1]...) }},
}

// Transaction returns the command that executes queue if the watched keys are unchanged. queue
// holds the output of AppendCommand.
func Transaction(watched []Watch, queue []byte) [][]byte {
	var w []byte
	for _, k := range watched {
		w = append(w, byte(k.DB))
		w = binary.LittleEndian.AppendUint32(w, k.Version)
		w = binary.AppendUvarint(w, uint64(len(k.Key)))
		w = append(w, k.Key...)
	}
	return [][]byte{[]byte("HOLDFAST.EXEC"), w, queue}
}

// Echo returns a command that replies with the given encoded reply.
func Echo(reply []byte) [][]byte { return [][]byte{[]byte("HOLDFAST.SAY"), reply} }

func (c *Call) exec() {
	unchanged, ok := c.unchanged(c.Args[1])
	switch {
	case !ok:
		c.fail("ERR " + errBatch.Error())
		return
	case !unchanged:
		c.Out = resp.AppendNullArray(c.Out, c.Proto)
		return
	}
	n, queue := 0, c.Args[2]
	sub := Call{Now: c.Now}
	for in := queue; len(in) > 0; n++ {
		var err error
		if in, err = sub.decode(in); err != nil {
			c.fail("ERR " + err.Error())
			return
		}
	}
	c.array(n)
	sub.Out = c.Out
	for in := queue; len(in) > 0; {
		in, _ = sub.decode(in)
		if sub.Legacy = c.Legacy; c.s.work > maxWork {
			sub.fail(errWork)
		} else {
			c.s.dispatch(&sub)
		}
	}
	c.Out = sub.Out
}

func (c *Call) unchanged(w []byte) (same, ok bool) {
	for len(w) > 0 {
		if len(w) < 5 || w[0] >= Databases {
			return false, false
		}
		size, n := binary.Uvarint(w[5:])
		if n <= 0 || size > uint64(len(w)-5-n) {
			return false, false
		}
		key := w[5+n : 5+n+int(size)]
		if c.s.Version(int(w[0]), key, c.Now) != le32(w[1:]) {
			return false, true
		}
		w = w[5+n+int(size):]
	}
	return true, true
}

// Number fills in the origin and the sequence of a batch.
func Number(batch []byte, origin, sequence uint64) {
	binary.LittleEndian.PutUint64(batch[8:], origin)
	binary.LittleEndian.PutUint64(batch[16:], sequence)
}

// IsNumbered reports whether a batch has this origin and sequence.
func IsNumbered(batch []byte, origin, sequence uint64) bool {
	return len(batch) >= batchHead && binary.LittleEndian.Uint64(batch[8:]) == origin &&
		binary.LittleEndian.Uint64(batch[16:]) == sequence
}

// LastOf returns the sequence of the last batch of an origin.
func (s *Space) LastOf(origin uint64) uint64 { return s.origins[origin].sequence }
