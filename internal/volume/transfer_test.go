package volume

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// transfer sends a snapshot from one store to another.
func transfer(t *testing.T, from, to *Store, snap Snapshot, base time.Time) (Snapshot, int) {
	t.Helper()
	var wire bytes.Buffer
	must(t, from.Send(t.Context(), snap.Volume, snap.ID, base, &wire))
	size := wire.Len()
	got, err := to.Receive(t.Context(), Snapshot{Volume: snap.Volume, Created: snap.Created, From: "n1", Scheduled: true}, base, &wire)
	must(t, err)
	if a, b := listing(t, from.SnapshotPath(snap.Volume, snap.ID)), listing(t, to.SnapshotPath(got.Volume, got.ID)); a != b {
		t.Fatalf("sent\n%sreceived\n%s", a, b)
	}
	return got, size
}

// The second transfer sends only changes, and the result survives removal of the first snapshot.
func TestSnapshotTransfer(t *testing.T) {
	testenv.Root(t)
	here, data := newVolume(t)
	write(t, data+"/large", string(bytes.Repeat([]byte("x"), 1<<20)))
	there := open(t)
	first, err := here.Schedule(t.Context(), "data", "", Freezer{})
	must(t, err)
	copied, whole := transfer(t, here, there, first, time.Time{})
	write(t, data+"/db/table", "two")
	must(t, os.Chmod(data+"/db/log", 0o640)) // same content, different mode
	second, err := here.Schedule(t.Context(), "data", "", Freezer{})
	must(t, err)
	var wire bytes.Buffer
	must(t, here.Send(t.Context(), "data", second.ID, first.Created, &wire))
	if wire.Len() > whole/10 {
		t.Errorf("%d bytes for what changed, of %d", wire.Len(), whole)
	}
	sent := wire.Bytes()
	snap := Snapshot{Volume: "data", Created: second.Created, From: "n1", Scheduled: true}
	got, err := there.Receive(t.Context(), snap, first.Created, bytes.NewReader(sent))
	must(t, err)
	must(t, there.RemoveSnapshot("data", copied.ID))
	if a, b := listing(t, here.SnapshotPath("data", second.ID)), listing(t, there.SnapshotPath("data", got.ID)); a != b {
		t.Errorf("sent\n%sreceived\n%s", a, b)
	}
	if _, err := there.Receive(t.Context(), snap, first.Created, bytes.NewReader(sent)); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("received without what it is based on: %v", err)
	}
	if _, err := there.Receive(t.Context(), snap, time.Time{}, io.MultiReader(bytes.NewReader(sent[:512]), errReader{})); err == nil {
		t.Error("received what was cut")
	}
	if all, err := there.Snapshots("data"); err != nil || len(all) != 1 || !all[0].Scheduled || all[0].From != "n1" {
		t.Errorf("there are %+v, %v", all, err)
	}
}

type errReader struct{}

func (errReader) Read([]byte) (int, error) { return 0, unix.ECONNRESET }

// A volume is recovered once, on the node that it is now bound to. The old data is kept.
func TestRecoverVolume(t *testing.T) {
	testenv.Root(t)
	here, data := newVolume(t)
	want := listing(t, data)
	snap, err := here.Schedule(t.Context(), "data", "", Freezer{})
	must(t, err)
	there := open(t)
	copied, _ := transfer(t, here, there, snap, time.Time{})
	stale, err := there.Ensure(t.Context(), holdfast.Volume{Name: "data"}, nil)
	must(t, err)
	write(t, stale+"/old", "old")
	was := listing(t, stale)
	epoch := func(string) holdfast.VolumeBinding { return holdfast.VolumeBinding{Epoch: 1} }
	there.Follow("n1", epoch)
	v := holdfast.Volume{Name: "data", Labels: map[string]string{"a": "b"}}
	if err := there.Recover(t.Context(), v, "none"); !errors.Is(err, holdfast.ErrNotFound) || listing(t, stale) != was {
		t.Fatalf("recovered from nothing: %v", err)
	}
	for range 2 { // the second call is a no-op
		must(t, there.Recover(t.Context(), v, copied.ID))
		if got := listing(t, there.data("data")); got != want {
			t.Fatalf("it begins with\n%swant\n%s", got, want)
		}
	}
	info, err := there.Inspect("data")
	must(t, err)
	all, err := there.Snapshots("data")
	must(t, err)
	if info.Epoch != 1 || len(all) != 2 || listing(t, there.SnapshotPath("data", all[1].ID)) != was || all[1].Bytes == 0 {
		t.Errorf("%+v; kept %+v", info, all)
	}
	must(t, there.Recover(t.Context(), holdfast.Volume{Name: "empty"}, ""))
	if empty, err := isEmpty(there.data("empty")); err != nil || !empty {
		t.Errorf("what begins with nothing: %v, %v", empty, err)
	}

	// The node that the volume was on comes back.
	here.Follow("n1", epoch)
	_, err = here.Acquire(t.Context(), v, "app-db-1", nil)
	must(t, err)
	if _, err := here.SetAside("data", "replaced"); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("set aside under a replica: %v", err)
	}
	must(t, here.Release(t.Context(), "app-db-1"))
	aside, err := here.SetAside("data", "replaced")
	must(t, err)
	if _, err := here.Inspect("data"); !errors.Is(err, holdfast.ErrNotFound) || listing(t, here.SnapshotPath("data", aside.ID)) != want {
		t.Errorf("what was set aside: %v", err)
	}
}

// A crash between the steps of Recover loses nothing, and the next call completes it.
func TestRecoverVolumeAfterCrash(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	snap, err := s.Schedule(t.Context(), "data", "", Freezer{})
	must(t, err)
	want := listing(t, data)
	write(t, data+"/db/table", "later")
	later := listing(t, data)
	epoch := func(string) holdfast.VolumeBinding { return holdfast.VolumeBinding{Epoch: 1} }
	s.Follow("n1", epoch)
	info, err := s.Inspect("data")
	must(t, err)
	_, err = s.exchange(Snapshot{Volume: info.Name, Reason: "crash"}, func(string) error { return nil })
	must(t, err)
	again, err := Open(s.dir, nil)
	must(t, err)
	again.Follow("n1", epoch)
	must(t, again.Recover(t.Context(), holdfast.Volume{Name: "data"}, snap.ID))
	if got := listing(t, again.data("data")); got != want {
		t.Errorf("it begins with\n%swant\n%s", got, want)
	}
	all, err := again.Snapshots("data")
	must(t, err)
	if len(all) != 2 || listing(t, again.SnapshotPath("data", all[1].ID)) != later {
		t.Errorf("kept %+v", all)
	}
	if left, _ := filepath.Glob(filepath.Join(s.dir, ".[ng]*-*")); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}
