package keyspace

import (
	"bytes"
	"reflect"
	"slices"
	"testing"
)

func TestAnnouncements(t *testing.T) {
	s := New(1, Limits{}, Hooks{})
	at := func(now int64, args [][]byte) { s.dispatch(&Call{Args: args, Now: now}) }
	for _, node := range []string{"alive", "dead"} {
		at(1, AnnounceCommand(node, 0, 1, map[Topic]int{{Channel, node}: 2, {Pattern, "*"}: 1}))
		at(1, SuspectCommand(node))
	}
	at(2, AnnounceCommand("alive", 1, 2, nil))
	at(2, AnnounceCommand("alive", 7, 8, map[Topic]int{{Channel, "after a gap"}: 1}))

	var saved bytes.Buffer
	snap, _ := s.Begin()
	if err := snap.Save(&saved); err != nil {
		t.Fatal(err)
	}
	loaded := New(1, Limits{}, Hooks{})
	if err := loaded.Load(&saved); err != nil || !reflect.DeepEqual(loaded.present, s.present) {
		t.Errorf("loaded %v, %v", loaded.present, err)
	}

	for _, node := range s.Announcers() {
		at(1+suspectTime, SuspectCommand(node))
	}
	if got := s.Topics(Channel); !slices.Equal(got, []string{"alive"}) {
		t.Errorf("channels %q", got)
	}
}

func TestTailOfLayout2(t *testing.T) {
	s := New(1, Limits{}, Hooks{})
	err := s.loadTail(bytes.NewReader([]byte{5, 0, 0, 0, 2, 10, 20, 30, 40}))
	if got, set := s.Limits(); err != nil || !set || got != (Limits{10, 20, 30, 40}) {
		t.Errorf("%+v, %v, %v", got, set, err)
	}
}
