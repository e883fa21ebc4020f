package host

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// A snapshot can be gigabytes, so it is sent on its own connection, where it cannot delay Raft
// heartbeats. The first frame has a route that ends with snapshotMark and holds the message without
// its data. The data follows in chunks, each prefixed by a 4-byte length, and ends with an empty
// chunk. The receiver then sends snapshotAck among its heartbeats.
const (
	snapshotMark  = "\n"
	snapshotAck   = 0
	heartbeatByte = 1 // a heartbeat
)

var errUnreachable = errors.New("the node is unreachable")

// SendSnapshot implements raftgroup.Transport.
func (c transport) SendSnapshot(ctx context.Context, replica uint64, m *raftpb.Message, save func(io.Writer) error) error {
	p := c.peer(replica)
	if p == nil {
		return errUnreachable
	}
	p.mu.Lock()
	up := p.up
	p.mu.Unlock()
	if !up {
		return errUnreachable
	}
	conn, err := c.dial(ctx, p.node, PeerStream)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	answer := make(chan error, 1)
	go func() { answer <- awaitAck(conn) }()
	head, err := appendFrame(nil, c.id+snapshotMark, []*raftpb.Message{m})
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(deadlineConn{conn}, chunkSize)
	out.Write(head) //nolint:errcheck // Flush reports it
	if err := save(chunkWriter{out}); err != nil {
		return err
	}
	out.Write(make([]byte, 4)) //nolint:errcheck // as above
	if err := out.Flush(); err != nil {
		return err
	}
	return <-answer
}

// chunkWriter prefixes each write with its length.
type chunkWriter struct{ *bufio.Writer }

func (p chunkWriter) Write(data []byte) (int, error) {
	if len(data) == 0 {
		return 0, nil
	}
	p.Writer.Write(binary.BigEndian.AppendUint32(nil, uint32(len(data)))) //nolint:errcheck // the next write reports it
	return p.Writer.Write(data)
}

// deadlineConn applies a write deadline per chunk, so a large write may take any time as long as it
// makes progress.
type deadlineConn struct{ net.Conn }

func (p deadlineConn) Write(data []byte) (n int, err error) {
	for some := range slices.Chunk(data, chunkSize) {
		p.SetWriteDeadline(time.Now().Add(stallTimeout)) //nolint:errcheck // the write reports it
		done, err := p.Conn.Write(some)
		if n += done; err != nil {
			return n, fmt.Errorf("send: %w", err)
		}
	}
	return n, nil
}

// awaitAck waits for the receiver to acknowledge a snapshot.
func awaitAck(conn net.Conn) error {
	for beats := make([]byte, 64); ; {
		conn.SetReadDeadline(time.Now().Add(stallTimeout)) //nolint:errcheck // the read reports it
		n, err := conn.Read(beats)
		if err != nil {
			return fmt.Errorf("wait for acknowledgment: %w", err)
		}
		if bytes.IndexByte(beats[:n], snapshotAck) >= 0 {
			return nil
		}
	}
}

// receive reads the snapshot data that follows its message. It joins the chunks at the end, because
// repeatedly growing one buffer would exceed the sender's timeout.
func receive(in *bufio.Reader) ([]byte, error) {
	var pieces [][]byte
	for {
		piece, err := readFrame(in, nil)
		if err != nil {
			return nil, err
		}
		if len(piece) == 0 {
			return slices.Concat(pieces...), nil
		}
		pieces = append(pieces, piece)
	}
}
