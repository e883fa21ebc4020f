package host

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// A snapshot arrives completely or not at all, whatever the size of its chunks.
func TestSnapshotTransferIsAtomic(t *testing.T) {
	const route = "c0ffee"
	to := replicaOf("n2")
	pieces := [][]byte{bytes.Repeat([]byte("a"), 10), nil, bytes.Repeat([]byte("b"), 3*chunkSize+1), []byte("c")}
	whole := bytes.Join(pieces, nil)
	broken := errors.New("overtaken by a flush")
	for name, fails := range map[string]error{"whole": nil, "broken off": broken} {
		t.Run(name, func(t *testing.T) {
			type got struct {
				data []byte
				err  error
			}
			there := make(chan got, 1)
			l := newLink("n1", func(context.Context, string, string) (net.Conn, error) {
				here, other := net.Pipe()
				go func() {
					defer other.Close()
					go sendHeartbeats(t.Context(), other)
					in := bufio.NewReader(other)
					frame, err := readFrame(in, nil)
					if err == nil {
						var id string
						if id, _, err = parseFrame(frame); id != route+snapshotMark {
							t.Errorf("route %q", id)
						}
					}
					var data []byte
					if err == nil {
						data, err = receive(in)
					}
					there <- got{data, err}
					other.Write([]byte{snapshotAck})
				}()
				return here, nil
			}, slog.New(slog.DiscardHandler))
			l.peers[to>>incarnationBits] = &peer{node: "n2", wake: make(chan struct{}, 1), up: true}
			m := &raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: new(to), Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{}}}
			err := transport{l, route}.SendSnapshot(t.Context(), to, m, func(w io.Writer) error {
				for _, piece := range pieces {
					if _, err := w.Write(piece); err != nil {
						return err
					}
				}
				return fails
			})
			if !errors.Is(err, fails) {
				t.Fatalf("sent: %v", err)
			}
			if got := <-there; (got.err == nil) != (fails == nil) || got.err == nil && !bytes.Equal(got.data, whole) {
				t.Errorf("%d of %d bytes arrived, %v", len(got.data), len(whole), got.err)
			}
		})
	}
}
