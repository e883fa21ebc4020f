package netlab

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func writeSynced(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = f.WriteString("text")
	return errors.Join(err, f.Sync(), f.Close())
}

func TestDiskFaults(t *testing.T) {
	n := New(t, "one")
	n.LimitDisk("64m")
	New(t, "later") // its copy of the mount must not keep the old file system alive
	unsynced, synced := filepath.Join(n.DataDir(), "unsynced"), filepath.Join(n.DataDir(), "synced")
	if err := errors.Join(os.WriteFile(unsynced, []byte("text"), 0o600), writeSynced(synced)); err != nil {
		t.Fatal(err)
	}
	n.PowerOff()
	n.Boot()
	if got := n.Output("cat", unsynced, synced); got != "text" {
		t.Errorf("after a power cut, the two files contain %q", got)
	}

	n.HangDisk()
	written := make(chan error, 1)
	go func() { written <- writeSynced(synced) }()
	select {
	case err := <-written:
		t.Fatalf("a write to a hung disk returned %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	n.SlowDisk(20 * time.Millisecond)
	if err := errors.Join(<-written, writeSynced(synced)); err != nil {
		t.Errorf("write to a slow disk: %v", err)
	}

	for want, fault := range map[error]func(){unix.EIO: n.FailDisk, unix.EROFS: n.ProtectDisk} {
		fault()
		if err := writeSynced(synced); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		n.PowerOff()
		n.Boot()
		if err := writeSynced(synced); err != nil {
			t.Errorf("write after %v and a reboot: %v", want, err)
		}
	}
}
