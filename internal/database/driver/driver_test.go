package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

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
		args, err := ServerArgs(strings.Split(command, "|"), "postgres")
		got := fmt.Sprint(args)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%s: got %s (%v), want %s", command, got, err, want)
		}
	}
}

// baseWith returns a Base whose data directory has these files, each containing its path.
func baseWith(t *testing.T, s State, files ...string) *Base {
	t.Helper()
	e := &Base{Config: Config{Config: database.Config{ID: "one", DataDir: t.TempDir()}, StateDir: t.TempDir()}}
	for _, name := range files {
		path := filepath.Join(e.DataDir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := e.Save(s); err != nil {
		t.Fatal(err)
	}
	if e.State = (State{}); e.Open() != nil {
		t.Fatal("cannot open the data directory")
	}
	return e
}

// Each case is what a crash leaves at one point of a clone.
func TestCloneIsAllOrNothing(t *testing.T) {
	clone := []string{CloneDir + "/PG_VERSION", CloneDir + "/new"}
	const old, installed = "[PG_VERSION old]", "[PG_VERSION new]"
	for name, c := range map[string]struct {
		step  Step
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
		e := baseWith(t, State{Step: c.step}, c.files...)
		if c.step != "" && e.Complete() {
			t.Errorf("%s: the data counts as usable before the clone is installed", name)
		}
		err := e.Recover()
		names, _ := e.Entries(".")
		if fmt.Sprint(names) != c.want || err != nil || !e.Complete() {
			t.Errorf("%s: got %v, %v, usable %v", name, names, err, e.Complete())
		}
	}
}

func TestWarningsEnd(t *testing.T) {
	var b Base
	b.SetWarning("tables", "a MEMORY table")
	b.SetWarning("events", "a disabled event")
	b.Notice("undone")
	b.SetWarning("events", "")
	if got := b.warningsAt(time.Now()); got != "a MEMORY table; undone" {
		t.Errorf("now: %q", got)
	}
	if got := b.warningsAt(time.Now().Add(time.Hour)); got != "a MEMORY table" {
		t.Errorf("in an hour: %q", got)
	}
}

func TestOnlyOldDivergedLogIsDeleted(t *testing.T) {
	b := baseWith(t, State{}, "log")
	for _, c := range []struct {
		label string
		days  int
	}{{"a", 31}, {"b", 29}, {"c", 0}} {
		then := time.Now().AddDate(0, 0, -c.days)
		if err := errors.Join(b.KeepDiverged(c.label, []string{"log"}), os.Chtimes(filepath.Join(b.StateDir, "diverged", c.label), then, then)); err != nil {
			t.Fatal(err)
		}
	}
	if kept, _ := fs.Glob(os.DirFS(b.StateDir), "diverged/*/log"); fmt.Sprint(kept) != "[diverged/b/log diverged/c/log]" {
		t.Errorf("kept %v", kept)
	}
}
