package volume

import (
	"os"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

func TestAMissingVolumeIsNotCreatedAgain(t *testing.T) {
	testenv.Root(t)
	s, _ := newVolume(t)
	snap, err := s.Snapshot(ctx, "data", "", Freezer{})
	must(t, err)
	s.Follow("a", func(string) holdfast.VolumeBinding { return holdfast.VolumeBinding{Node: "a", ID: snap.VolumeID} })
	refused := func(when string) {
		t.Helper()
		_, err := s.Acquire(ctx, dataVolume, "db-1", nil)
		isKind(t, when+": acquire", err, holdfast.ErrUnavailable)
		isKind(t, when+": create", s.Create(dataVolume), holdfast.ErrUnavailable)
		isKind(t, when+": repeat a recovery", s.Recover(ctx, dataVolume, snap.ID), holdfast.ErrUnavailable)
	}
	must(t, os.RemoveAll(s.root("data")))
	refused("absent")
	other, _ := newVolume(t)
	must(t, os.Rename(other.root("data"), s.root("data")))
	refused("another of that name")

	must(t, s.Remove(ctx, "data"))
	_, err = s.Restore(ctx, "data", "")
	must(t, err)
	_, err = s.Acquire(ctx, dataVolume, "db-1", nil)
	must(t, err)
}
