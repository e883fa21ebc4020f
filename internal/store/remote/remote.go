// Package remote accesses a store engine over a connection. Serve exposes all or part of an engine,
// and Dial uses it from another process. This lets a process that outlives the agent, such as the
// gateway, follow the state with the same code.
//
// Each connection carries one gob stream of requests and responses. Calls use pooled connections.
// Each watch and lease has its own connection and ends with it.
package remote

import (
	"encoding/gob"
	"io"
	"net"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type method string

const (
	methodRange  method = "range"
	methodCommit method = "commit"
	methodWatch  method = "watch"
	methodGrant  method = "grant"
	methodRevoke method = "revoke"
)

type request struct {
	Method     method
	Prefix     string // range, watch
	From       int64  // watch
	Conditions []store.Condition
	Ops        []operation
	TTL        time.Duration // grant
	Lease      int64         // revoke
}

// operation is the wire form of store.Op. It has a Delete flag because gob does not distinguish nil
// from empty values.
type operation struct {
	Key    string
	Value  []byte
	Delete bool
	Lease  int64
}

type response struct {
	Revision int64
	Entries  []entry // range; the changes of one commit for watch
	Lease    int64
	Failure  *holdfast.WireError
}

type entry struct {
	Key      string
	Value    []byte
	Deleted  bool
	Revision int64
}

func fromEntries(in []entry) []store.Entry {
	out := make([]store.Entry, len(in))
	for i, e := range in {
		value := e.Value
		if value == nil && !e.Deleted {
			value = []byte{}
		}
		out[i] = store.Entry{Key: e.Key, Value: value, Revision: e.Revision}
	}
	return out
}

// maxMessage limits the memory that one message can make the receiver allocate.
const maxMessage = 256 << 20

// wire is one connection with its codecs.
type wire struct {
	conn net.Conn
	in   *gob.Decoder
	out  *gob.Encoder
	left *io.LimitedReader
}

func newWire(conn net.Conn) *wire {
	left := &io.LimitedReader{R: conn, N: maxMessage}
	return &wire{conn: conn, in: gob.NewDecoder(left), out: gob.NewEncoder(conn), left: left}
}

func (w *wire) read(v any) error {
	w.left.N = maxMessage
	return w.in.Decode(v)
}
