package storage

import (
	"errors"
	"math"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestCapacityIsThatOfTheCopiesThatAFlushNeeds(t *testing.T) {
	complete := holdfast.MemberStatus{Position: holdfast.DatabasePosition{Timeline: 1}}
	snap := store.NewSnapshot(1, &holdfast.VolumeCopy{Node: "medium", Capacity: 20, MemberStatus: complete}, &holdfast.VolumeCopy{Node: "cloning", Capacity: 2},
		&holdfast.VolumeCopy{Node: "full", Capacity: 1, MemberStatus: complete}, &holdfast.VolumeCopy{Node: "large", Capacity: 30, MemberStatus: complete})
	for _, c := range []struct {
		members    string // the primary first
		durability holdfast.DatabaseDurability
		want       int64
	}{
		{"medium cloning", "", 20},
		{"medium full large", "", 20},
		{"full medium large", "", 20},
		{"medium full", "", 1},
		{"medium full", holdfast.DurabilityPreferred, 20},
		{"new", "", math.MaxInt64},
	} {
		rv := &holdfast.ReplicatedVolume{Replication: holdfast.Replication{Durability: c.durability}}
		for node := range strings.FieldsSeq(c.members) {
			rv.Members = append(rv.Members, holdfast.DatabaseMember{Node: node})
		}
		rv.Primary, rv.Protected = rv.Members[0].Node, true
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
