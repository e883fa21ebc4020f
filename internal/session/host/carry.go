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

// A snapshot may have gigabytes, so it has a connection of its own, which no heartbeat waits for. That begins with a frame whose route
// ends with snapshotMark: the message but for its data. The data follows in parts, each behind its length, four bytes, up to one of no
// length. Who has it all answers with arrived among its beats.
const (
	snapshotMark = "\n"
	arrived      = 0
	alive        = 1 // a beat
)

var errAway = errors.New("the node is away")

// SendSnapshot implements group.Transport.
func (c carrier) SendSnapshot(ctx context.Context, replica uint64, m *raftpb.Message, save func(io.Writer) error) error {
	p := c.peer(replica)
	if p == nil {
		return errAway
	}
	p.mu.Lock()
	up := p.up
	p.mu.Unlock()
	if !up {
		return errAway
	}
	conn, err := c.dial(ctx, p.node, PeerStream)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	answer := make(chan error, 1)
	go func() { answer <- awaitArrival(conn) }()
	head, err := appendFrame(nil, c.id+snapshotMark, []*raftpb.Message{m})
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(patient{conn}, part)
	out.Write(head) //nolint:errcheck // Flush tells
	if err := save(parts{out}); err != nil {
		return err
	}
	out.Write(make([]byte, 4)) //nolint:errcheck // as above
	if err := out.Flush(); err != nil {
		return err
	}
	return <-answer
}

// parts writes each piece behind its length.
type parts struct{ *bufio.Writer }

func (p parts) Write(data []byte) (int, error) {
	if len(data) == 0 {
		return 0, nil
	}
	p.Writer.Write(binary.BigEndian.AppendUint32(nil, uint32(len(data)))) //nolint:errcheck // the next tells
	return p.Writer.Write(data)
}

// patient is a connection whose writes may take as long as they need, if each part gets on.
type patient struct{ net.Conn }

func (p patient) Write(data []byte) (n int, err error) {
	for some := range slices.Chunk(data, part) {
		p.SetWriteDeadline(time.Now().Add(stuck)) //nolint:errcheck // the write tells
		done, err := p.Conn.Write(some)
		if n += done; err != nil {
			return n, fmt.Errorf("send: %w", err)
		}
	}
	return n, nil
}

// awaitArrival waits for the word that a snapshot has arrived.
func awaitArrival(conn net.Conn) error {
	for beats := make([]byte, 64); ; {
		conn.SetReadDeadline(time.Now().Add(stuck)) //nolint:errcheck // the read tells
		n, err := conn.Read(beats)
		if err != nil {
			return fmt.Errorf("wait until it has arrived: %w", err)
		}
		if bytes.IndexByte(beats[:n], arrived) >= 0 {
			return nil
		}
	}
}

// receive reads a snapshot's data, which follows its message. The pieces are joined at the end: to make room for more again and again
// would take longer than the other end waits.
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
