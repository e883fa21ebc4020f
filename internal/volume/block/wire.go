package block

import (
	"fmt"
	"io"
)

// op is the type of a message.
type op byte

// The primary opens a connection with opHello, and the standby replies with opDigests or opDeposed, or closes it.
const (
	opHello      op = iota + 1 // at: timeline; n: epoch; body: the volume's ID
	opDigests                  // body: the digests of all regions
	opDeposed                  // a failover has begun since the sender's epoch
	opWrite                    // n blocks from at; body: their checksums, then their data. From a standby, it answers opFetch.
	opDiscard                  // n blocks from at
	opFlush                    // answered by opAck
	opGeneration               // n: the generation; answered by opAck
	opAck                      //
	opResync                   // the copy is partial until the next opGeneration
	opCompare                  // at: a region; answered by opSums
	opSums                     // body: the region's checksums
	opFetch                    // at: a block that is corrupt at the sender; answered only by a peer that has it intact
)

const headerSize = 1 + 8 + 8 + 4

// message is an encoded message: op, at, n, the length of the body, and the body.
type message []byte

// newMessage returns a message whose body has the given length and is zero.
func newMessage(o op, at, n int64, length int) message {
	m := make(message, headerSize+length)
	m[0] = byte(o)
	le.PutUint64(m[1:], uint64(at))
	le.PutUint64(m[9:], uint64(n))
	le.PutUint32(m[17:], uint32(length))
	return m
}

func withBody(o op, at, n int64, body []byte) message {
	m := newMessage(o, at, n, len(body))
	copy(m.body(), body)
	return m
}

func newWrite(at, n int64) message { return newMessage(opWrite, at, n, int(n)*(sumSize+Size)) }

func (m message) op() op       { return op(m[0]) }
func (m message) at() int64    { return int64(le.Uint64(m[1:])) }
func (m message) n() int64     { return int64(le.Uint64(m[9:])) }
func (m message) body() []byte { return m[headerSize:] }

// sums and data are the parts of an opWrite's body.
func (m message) sums() []byte { return m.body()[:m.n()*sumSize] }
func (m message) data() []byte { return m.body()[m.n()*sumSize:] }

func inRange(at, n int64) bool { return at >= 0 && n > 0 && n <= maxBlocks-at }

// readMessage reads a message and checks all its bounds. It uses buf if that is large enough.
func readMessage(r io.Reader, buf message) (message, error) {
	m := append(buf[:0], make([]byte, headerSize)...)
	if _, err := io.ReadFull(r, m); err != nil {
		return nil, err
	}
	valid, length := false, int64(le.Uint32(m[17:]))
	switch at, n := m.at(), m.n(); m.op() {
	case opHello:
		valid = length <= 64
	case opDigests:
		valid = length <= maxDigests
	case opSums:
		valid = length == regionBlocks*sumSize
	case opWrite:
		valid = inRange(at, n) && n <= maxRun && length == n*(sumSize+Size)
	case opDiscard:
		valid = inRange(at, n) && length == 0
	case opCompare:
		valid = at >= 0 && at < maxBlocks/regionBlocks && length == 0
	case opDeposed, opFlush, opGeneration, opAck, opResync, opFetch:
		valid = inRange(at, 1) && n >= 0 && length == 0
	}
	if !valid {
		return nil, fmt.Errorf("invalid message %x", []byte(m))
	}
	if total := headerSize + int(length); total <= cap(m) {
		m = m[:total]
	} else {
		m = append(m, make([]byte, length)...)
	}
	_, err := io.ReadFull(r, m.body())
	return m, err
}

// Hello is the first message of a connection from a primary.
type Hello struct {
	ID       string // of the ReplicatedVolume
	timeline uint32
	epoch    uint64
}

// ReadHello reads a Hello, and nothing beyond it.
func ReadHello(r io.Reader) (Hello, error) {
	m, err := readMessage(r, nil)
	if err != nil {
		return Hello{}, err
	}
	if m.op() != opHello {
		return Hello{}, unexpected(m)
	}
	return Hello{ID: string(m.body()), timeline: uint32(m.at()), epoch: uint64(m.n())}, nil
}

func unexpected(m message) error { return fmt.Errorf("unexpected message of type %d", m.op()) }
