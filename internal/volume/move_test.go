package volume

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func randomText(size int) string {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(size)}).Read(data)
	return string(data)
}

func writeAt(t *testing.T, path, text string, at int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	must(t, err)
	_, err = f.WriteAt([]byte(text), at)
	must(t, errors.Join(err, f.Close()))
}

// finishMove runs the last pass, makes the volume on the receiver, and compares both. It returns the size of the pass.
func finishMove(t *testing.T, from *Sender, in *Incoming) int {
	t.Helper()
	var wire bytes.Buffer
	must(t, from.Finish(t.Context(), in.Inventory(), &wire))
	size, there := wire.Len(), in.store
	snap, err := in.Finish(t.Context(), Snapshot{VolumeID: "id"}, &wire)
	must(t, err)
	there.Follow("b", func(string) holdfast.VolumeBinding {
		return holdfast.VolumeBinding{Node: "b", Epoch: 1, Snapshot: snap.ID}
	})
	must(t, there.Recover(t.Context(), holdfast.Volume{Name: "data"}, snap.ID))
	must(t, there.DiscardIncoming(func(string) bool { return false }))
	if a, b := listing(t, from.store.data("data")), listing(t, there.data("data")); a != b {
		t.Fatalf("sent\n%.2000s\nreceived\n%.2000s", a, b)
	}
	if info, err := there.Inspect("data"); err != nil || info.ID != "id" || info.Epoch != 1 || there.HasSnapshot("data", snap.ID) {
		t.Errorf("the volume is %+v, %v", info, err)
	}
	return size
}

func TestMoveSendsOnlyChangedBlocks(t *testing.T) {
	testenv.Root(t)
	here, data := newVolume(t)
	write(t, data+"/world", randomText(100*blockSize+5))
	write(t, data+"/deleted", "soon")
	must(t, unix.Mkfifo(data+"/fifo", 0o600)) // opening it would block
	must(t, os.Symlink("/etc", data+"/outside"))
	time.Sleep(2 * timestampLag) // so that the sender remembers the checksums
	from := here.Sender("data")
	in, err := open(t).Incoming(t.Context(), "data")
	must(t, err)
	var wire bytes.Buffer
	must(t, from.Precopy(t.Context(), in.Inventory(), &wire))
	must(t, in.Precopy(t.Context(), &wire))

	writeAt(t, data+"/world", "changed", 50*blockSize)
	writeAt(t, data+"/sparse", "end", 200*blockSize)
	must(t, os.Remove(data+"/deleted"))
	_, err = here.Acquire(t.Context(), holdfast.Volume{Name: "data"}, "replica", nil)
	must(t, err)
	if err := from.Finish(t.Context(), in.Inventory(), io.Discard); !errors.Is(err, holdfast.ErrConflict) {
		t.Fatalf("the last pass over a volume in use: %v", err)
	}
	must(t, here.Release(t.Context(), "replica"))
	if size := finishMove(t, from, in); size > 2*blockSize {
		t.Errorf("the last pass has %d bytes", size)
	}
}

// Files change at random, and passes break off at any byte. The receiver sometimes restarts, and loses what it had not synced.
func TestInterruptedMovesLoseNothing(t *testing.T) {
	testenv.Root(t)
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		here, data := newVolume(t)
		from, there := here.Sender("data"), open(t)
		in, err := there.Incoming(t.Context(), "data")
		must(t, err)
		change := func() {
			for range 4 {
				path, at := data+"/"+string(rune('a'+random.IntN(3))), random.Int64N(5)*blockSize+random.Int64N(2)*random.Int64N(blockSize)
				switch writeAt(t, path, "", 0); random.IntN(3) {
				case 0:
					must(t, os.Truncate(path, at))
				case 1:
					writeAt(t, path, string(make([]byte, blockSize)), at)
				default:
					writeAt(t, path, randomText(random.IntN(2*blockSize)), at)
				}
			}
		}
		for range 6 {
			if change(); seed%4 == 0 {
				time.Sleep(2 * timestampLag) // so that the sender remembers the checksums
			}
			var wire bytes.Buffer
			must(t, from.Precopy(t.Context(), in.Inventory(), &wire))
			if random.IntN(2) == 0 {
				must(t, in.Precopy(t.Context(), &wire))
				continue
			}
			if random.IntN(2) == 0 {
				_ = in.Precopy(t.Context(), io.LimitReader(&wire, random.Int64N(int64(wire.Len()))))
			} else { // a last pass that breaks off, or whose report is lost
				wire.Reset()
				must(t, from.Finish(t.Context(), in.Inventory(), &wire))
				_, _ = in.Finish(t.Context(), Snapshot{}, io.LimitReader(&wire, random.Int64N(2*int64(wire.Len()))))
			}
			writeAt(t, in.dir+"/"+fileKey("a"), "torn", random.Int64N(3*blockSize))
			in, err = there.Incoming(t.Context(), "data")
			must(t, err)
		}
		change()
		finishMove(t, from, in)
	}
}

func TestMoveRefusesHugeSparseFiles(t *testing.T) {
	testenv.Root(t)
	here, data := newVolume(t)
	writeAt(t, data+"/sparse", "end", 4*maxMoveSize)
	if err := here.Sender("data").Precopy(t.Context(), nil, io.Discard); !errors.Is(err, errTooLarge) {
		t.Errorf("the sender: %v", err)
	}
	var wire bytes.Buffer
	out := tar.NewWriter(&wire)
	must(t, writePatch(out, &tar.Header{Name: "sparse", Size: 4 * maxMoveSize, PAXRecords: map[string]string{}}, nil, nil))
	must(t, out.Close())
	in, err := open(t).Incoming(t.Context(), "data")
	must(t, err)
	if err := in.Precopy(t.Context(), &wire); !errors.Is(err, errTooLarge) {
		t.Errorf("the receiver: %v", err)
	}
}

func TestSnapshotCopiesCarryOnlyChangedBlocks(t *testing.T) {
	testenv.Root(t)
	here, there, base := open(t), open(t), time.Time{}
	data, err := here.Ensure(t.Context(), holdfast.Volume{Name: "data"}, nil)
	must(t, err)
	write(t, data+"/world", randomText(100*blockSize+5))
	for i, change := range []func(){
		func() {},
		func() { writeAt(t, data+"/world", "changed", 50*blockSize) },
		func() { writeAt(t, data+"/world", "grown", 120*blockSize) },
		func() { must(t, os.Truncate(data+"/world", 30*blockSize+1)) },
	} {
		change()
		snap, err := here.Schedule(t.Context(), "data", "", Freezer{})
		must(t, err)
		if _, size := transfer(t, here, there, snap, base); i > 0 && size > 2*blockSize {
			t.Errorf("change %d took %d bytes", i, size)
		}
		base = snap.Created
	}
}
