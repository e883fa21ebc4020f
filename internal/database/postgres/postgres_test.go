package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
)

func TestServerArgs(t *testing.T) {
	for command, want := range map[string]string{
		"docker-entrypoint.sh|postgres":            "[]",
		"docker-entrypoint.sh|postgres|-c|a=b":     "[-c a=b]",
		"docker-entrypoint.sh|-c|a=b":              "[-c a=b]",
		"/hub/postgres|postgres|-N|5":              "[-N 5]",
		"tini|--|entry|/usr/bin/postgres":          "[]",
		"docker-entrypoint.sh|sh|-c|exec postgres": "error",
		"sh|-c|exec /usr/bin/postgres":             "error",
		"start":                                    "error",
	} {
		args, err := serverArgs(strings.Split(command, "|"))
		got := fmt.Sprint(args)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%s: got %s (%v), want %s", command, got, err, want)
		}
	}
}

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

// engineWith returns an engine whose data directory has these files, each containing its path.
func engineWith(t *testing.T, s state, files ...string) *Engine {
	t.Helper()
	e := New(Config{Config: database.Config{ID: "one", DataDir: t.TempDir()}, StateDir: t.TempDir(), RunDir: t.TempDir()})
	for _, name := range files {
		path := filepath.Join(e.cfg.DataDir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := e.save(s); err != nil {
		t.Fatal(err)
	}
	if e.state = (state{}); e.openData() != nil {
		t.Fatal("cannot open the data directory")
	}
	e.prepared = true
	return e
}

// Each case is what a crash leaves at one point of a clone.
func TestCloneIsAllOrNothing(t *testing.T) {
	clone := []string{cloneDir + "/PG_VERSION", cloneDir + "/new"}
	const old, installed = "[PG_VERSION old]", "[PG_VERSION new standby.signal]"
	for name, c := range map[string]struct {
		step  step
		files []string
		want  string
	}{
		"copying":       {"", []string{"PG_VERSION", "old", clone[1]}, old},
		"copied":        {discarding, append([]string{"PG_VERSION", "old"}, clone...), installed},
		"half deleted":  {discarding, append([]string{"old"}, clone...), installed},
		"deleted":       {installing, clone, installed},
		"half moved":    {installing, []string{"PG_VERSION", clone[1]}, installed},
		"not confirmed": {installing, []string{"PG_VERSION", "new"}, installed},
	} {
		e := engineWith(t, state{Step: c.step}, c.files...)
		if c.step != "" && e.usable() {
			t.Errorf("%s: the data counts as usable before the clone is installed", name)
		}
		err := e.prepare(t.Context(), database.Orders{})
		names, _ := e.entries(".")
		if fmt.Sprint(names) != c.want || err != nil || !e.usable() {
			t.Errorf("%s: got %v, %v, usable %v", name, names, err, e.usable())
		}
	}
}

func TestTimelinePlaceholders(t *testing.T) {
	e := engineWith(t, state{}, historyFile(2))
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
	expect(e.writeData(historyFile(4), "2\t0/1\n"), 2, 3, 4)
	expect(e.removePlaceholders(), 2, 3, 4)
}
