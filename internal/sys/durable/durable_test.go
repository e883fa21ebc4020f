package durable_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/durable/durabletest"
)

func TestWrite(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "id")
	for _, want := range []string{"first", "", "the third, which is longer"} {
		if err := durable.Write(path, []byte(want)); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if all, err := os.ReadDir(dir); err != nil || len(all) != 1 {
		t.Errorf("left behind: %v, %v", all, err)
	}
}

func TestFailedWriteKeepsOldContent(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "id")
	if err := durable.Write(path, []byte("old")); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path+".tmp", 0o700); err != nil { // blocks the temporary file
		t.Fatal(err)
	}
	if err := durable.Write(path, []byte("new")); err == nil {
		t.Error("written over a directory")
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "old" {
		t.Errorf("%q, %v", got, err)
	}
	if err := durable.SyncDir(filepath.Join(dir, "none")); !os.IsNotExist(err) {
		t.Errorf("sync of no directory: %v, want %v", err, fs.ErrNotExist)
	}
}

func TestEveryWriteMayFail(t *testing.T) {
	durabletest.Run(t, map[string]durabletest.Scenario{"write": func(t *testing.T, faulty func(func() error) error) {
		dir, want := t.TempDir(), "old"
		path := filepath.Join(dir, "id")
		if err := durable.Write(path, []byte(want)); err != nil {
			t.Fatal(err)
		}
		if err := faulty(func() error { return durable.Write(path, []byte("new")) }); err == nil || errors.Is(err, durable.ErrNotSynced) {
			want = "new"
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("%q, %v; want %q", got, err, want)
		}
		if all, err := os.ReadDir(dir); err != nil || len(all) != 1 {
			t.Errorf("left behind: %v, %v", all, err)
		}
	}})
}
