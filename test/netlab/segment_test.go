package netlab

import (
	"context"
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// hears reports whether from gets any response from to, even a refused connection.
func hears(t *testing.T, from, to *Node) bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := from.Dial(ctx, "tcp", to.Address().String()+":9")
	return errors.Is(err, unix.ECONNREFUSED)
}

func expectHeard(t *testing.T, from, to *Node) {
	t.Helper()
	from.Eventually(time.Minute, from.Name+" reaches "+to.Name, func() error {
		if !hears(t, from, to) {
			return errors.New("no answer")
		}
		return nil
	})
}

func TestSegmentPartitionAndHeal(t *testing.T) {
	s := Cluster(t, 3)
	a, b, c := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	expectHeard(t, a, b)
	expectHeard(t, a, c)
	s.Isolate(a)
	if hears(t, a, b) {
		t.Error("an isolated node is heard")
	}
	expectHeard(t, b, c)
	s.Heal()
	expectHeard(t, a, b)
	s.Cut(b, a) // drop b's responses
	if hears(t, a, b) {
		t.Error("a cut direction passes")
	}
	expectHeard(t, a, c)
	s.Heal()
	s.Lose(50, a)
	s.Slow(b, "10mbit")
	expectHeard(t, a, b)
	s.Heal()
	c.PowerOff()
	c.Boot()
	expectHeard(t, a, c)
}
