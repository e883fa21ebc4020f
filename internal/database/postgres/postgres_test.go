package postgres

import (
	"errors"
	"slices"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestForkPoint(t *testing.T) {
	const history = "1\t0/100\tno recovery target specified\n\n# comment\n3\t1/0\tno recovery target specified\n"
	type at = holdfast.DatabasePosition
	for _, c := range []struct {
		log      at
		fork     uint64
		diverged bool
	}{
		{at{Timeline: 1, Offset: 0x100}, 0x100, false},
		{at{Timeline: 1, Offset: 0x108}, 0x100, true},
		{at{Timeline: 2, Offset: 0x110}, 0x100, true}, // an abandoned promotion
		{at{Timeline: 3, Offset: 0x200}, 1 << 32, false},
		{at{Timeline: 4, Offset: 2 << 32}, 2 << 32, false},
		{at{Timeline: 4, Offset: 3 << 32}, 2 << 32, true},
		{at{Timeline: 5, Offset: 0x50}, 1 << 32, true},
	} {
		if fork, diverged := forkPoint(history, at{Timeline: 4, Offset: 2 << 32}, c.log); fork != c.fork || diverged != c.diverged {
			t.Errorf("%v: got %X, %v", c.log, fork, diverged)
		}
	}
}

func TestTimelinePlaceholders(t *testing.T) {
	e := New(driver.Config{Config: database.Config{DataDir: t.TempDir()}, StateDir: t.TempDir()})
	if err := errors.Join(e.Open(), e.Data.Mkdir("pg_wal", 0o700), e.WriteData(historyFile(2), "1\t0/1\n")); err != nil {
		t.Fatal(err)
	}
	expect := func(err error, want ...uint32) {
		t.Helper()
		if got, _ := e.historyAfter(0); err != nil || !slices.Equal(got, want) {
			t.Fatalf("got %v, %v, want %v", got, err, want)
		}
	}
	expect(e.reserveTimelines(3), 2)
	expect(e.reserveTimelines(5), 2, 3, 4)
	expect(e.removePlaceholders(), 2)
	expect(e.reserveTimelines(4), 2, 3)
	expect(e.WriteData(historyFile(4), "2\t0/1\n"), 2, 3, 4)
	expect(e.removePlaceholders(), 2, 3, 4)
}
