package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/api"
)

// openFIFO creates a FIFO, and returns a function that reads what has been written into it.
func openFIFO(t *testing.T, path string) func() string {
	t.Helper()
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return func() string {
		data, err := io.ReadAll(f)
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
}

func wantFileType(t *testing.T, path string, want fs.FileMode) {
	t.Helper()
	if info, err := os.Lstat(path); err != nil || info.Mode().Type() != want {
		t.Errorf("%s was replaced or removed: %v", path, err)
	}
}

func TestExportKeepsFIFOsAndLinks(t *testing.T) {
	r := newRig(t)
	r.agent.Volumes.Add(api.VolumeInfo{Name: "data"})
	want := r.ok("volume", "export", "data")
	read := openFIFO(t, "fifo")
	err := errors.Join(os.WriteFile("file", []byte(strings.Repeat("old", 100)), 0o644),
		os.Symlink("fifo", "to-fifo"), os.Symlink("file", "to-file"), os.Symlink("missing", "dangling"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"fifo", "to-fifo"} {
		r.ok("volume", "export", "data", path)
		if got := read(); got != want {
			t.Errorf("%s received %q, want %q", path, got, want)
		}
	}
	r.ok("volume", "export", "data", "to-file")
	if got, err := os.ReadFile("file"); err != nil || string(got) != want {
		t.Errorf("the link's target has %q, error %v", got, err)
	}
	if info, err := os.Stat("file"); err != nil || info.Mode() != 0o600 {
		t.Errorf("the link's target is not private: %v, %v", info, err)
	}
	if got := r.run("volume", "export", "data", "dangling"); got.code != command.ExitUsage {
		t.Errorf("export to a dangling link: exit code %d, %s", got.code, got.errout)
	}
	wantFileType(t, "fifo", fs.ModeNamedPipe)
	for _, link := range []string{"to-fifo", "to-file", "dangling"} {
		wantFileType(t, link, fs.ModeSymlink)
	}
}

func TestFailedWriteKeepsTheOldFile(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.WriteFile("file", []byte("old"), 0o600), os.Symlink("file", "link")); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"file", "link"} {
		err := command.WriteFile(path, func(w io.Writer) error {
			_, err := io.WriteString(w, "partial")
			return errors.Join(err, io.ErrUnexpectedEOF)
		})
		if got, _ := os.ReadFile("file"); !errors.Is(err, io.ErrUnexpectedEOF) || string(got) != "old" {
			t.Errorf("%s: error %v, and the file has %q", path, err, got)
		}
	}
}

func TestCpKeepsFIFOsAndLinks(t *testing.T) {
	r := newRig(t)
	r.deployed()
	read := openFIFO(t, "fifo")
	if err := errors.Join(os.WriteFile("one", []byte("1"), 0o600), os.Symlink("one", "link")); err != nil {
		t.Fatal(err)
	}
	r.ok("cp", "one", "web:/one")
	r.ok("cp", "web:/one", "fifo")
	if got := read(); got != "1" {
		t.Errorf("the FIFO received %q", got)
	}
	for source, target := range map[string]string{"web:/": "fifo", "web:/one": "link"} {
		if got := r.run("cp", source, target); got.code != command.ExitUsage {
			t.Errorf("cp %s %s: exit code %d, %s", source, target, got.code, got.errout)
		}
	}
	wantFileType(t, "fifo", fs.ModeNamedPipe)
	wantFileType(t, "link", fs.ModeSymlink)
}

func TestClusterBackupKeepsAFIFO(t *testing.T) {
	r := newRig(t)
	listener, err := net.Listen("unix", "agent.sock")
	if err != nil {
		t.Fatal(err)
	}
	agent := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "backup") }))
	agent.Listener.Close()
	agent.Listener = listener
	agent.Start()
	defer agent.Close()
	read := openFIFO(t, "fifo")
	r.ok("--socket", "agent.sock", "cluster", "backup", "fifo", "--key", "key")
	if got := read(); got != "backup" {
		t.Errorf("the FIFO received %q", got)
	}
	wantFileType(t, "fifo", fs.ModeNamedPipe)
}
