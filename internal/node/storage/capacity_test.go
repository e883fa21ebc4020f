package storage

import (
	"errors"
	"math"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

func TestCapacityIsThatOfTheCopiesThatAFlushNeeds(t *testing.T) {
	snap := store.NewSnapshot(1, &holdfast.VolumeCopy{Node: "a", Capacity: 20}, &holdfast.VolumeCopy{Node: "full", Capacity: 1}, &holdfast.VolumeCopy{Node: "large", Capacity: 30})
	for _, c := range []struct {
		primary    string
		sync       []string
		durability holdfast.DatabaseDurability
		want       int64
	}{
		{"a", nil, "", 20},
		{"a", []string{"full", "large"}, "", 20},
		{"full", []string{"a", "large"}, "", 20},
		{"a", []string{"full"}, "", 1},
		{"a", []string{"full"}, holdfast.DurabilityPreferred, 20},
		{"new", nil, "", math.MaxInt64},
	} {
		rv := &holdfast.ReplicatedVolume{Database: holdfast.Database{Primary: c.primary, Sync: c.sync}, Replication: holdfast.Replication{Durability: c.durability}}
		if got := capacity(snap, rv); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestLimitCanBeLifted(t *testing.T) {
	fs, _ := mountCopy(t, t.TempDir())
	for _, capacity := range []int64{1, maxJournal + 4<<20, math.MaxInt64} {
		limited, err := fs.limit(capacity)
		must(t, err)
		err = os.WriteFile(fs.point+"/file", make([]byte, 8<<20), 0o600)
		if want := capacity != math.MaxInt64; limited != want || errors.Is(err, unix.ENOSPC) != want {
			t.Errorf("with a capacity of %d, limited is %v, and a write returns %v", capacity, limited, err)
		}
	}
}
