package volume

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

var dataVolume = holdfast.Volume{Name: "data"}

func TestAReplicaStartsDuringASnapshot(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	var paused []string
	f := Freezer{Pause: func(_ context.Context, replicas []string) (func(context.Context) error, error) {
		paused = replicas
		write(t, data+"/db/log", "recovered")
		return func(context.Context) error { return nil }, nil
	}}
	dst := t.TempDir()
	_, err := s.capture(ctx, "data", dst, f, sync.OnceValue(func() error { // in the middle of the first pass
		must(t, s.Recover(ctx, dataVolume, ""))
		_, err := s.Acquire(ctx, dataVolume, "db-2", nil)
		return err
	}))
	must(t, err)
	if got, want := listing(t, dst), listing(t, data); got != want || len(paused) != 1 {
		t.Errorf("paused %v, copied\n%swant\n%s", paused, got, want)
	}
}

func TestReplicasResumeAtTheLimitThoughTheCopyIsStuck(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	_, err := s.Acquire(ctx, dataVolume, "db-1", nil)
	must(t, err)
	var resumed chan struct{}
	f := Freezer{Limit: 50 * time.Millisecond, Pause: func(context.Context, []string) (func(context.Context) error, error) {
		write(t, data+"/db/log", "changed")
		resumed = make(chan struct{})
		return func(context.Context) error { close(resumed); return nil }, nil
	}}
	_, err = s.capture(ctx, "data", t.TempDir(), f, func() error {
		if resumed != nil {
			<-resumed
		}
		return nil
	})
	isKind(t, "snapshot", err, ErrPauseLimit)
}

// A container swaps entries for FIFOs and for links to the node's files while they are copied.
func TestSwappedEntriesNeitherBlockNorRedirectACopy(t *testing.T) {
	src, outside := t.TempDir(), t.TempDir()
	write(t, outside+"/b", "of the node")
	write(t, src+"/dir/a", "a")
	write(t, src+"/dir/b", "b")
	write(t, src+"/file", "c")
	must(t, os.Symlink(outside, src+"/link"))
	must(t, unix.Mkfifo(src+"/pipe", 0o600))
	swapping, stop := context.WithCancel(ctx)
	var swapper sync.WaitGroup
	defer swapper.Wait()
	defer stop()
	swapper.Go(func() {
		for swapping.Err() == nil {
			_ = unix.Renameat2(unix.AT_FDCWD, src+"/dir", unix.AT_FDCWD, src+"/link", unix.RENAME_EXCHANGE)
			_ = unix.Renameat2(unix.AT_FDCWD, src+"/file", unix.AT_FDCWD, src+"/pipe", unix.RENAME_EXCHANGE)
		}
	})
	m := newMirror(src, t.TempDir(), nil)
	for range 100 {
		must(t, m.pass(ctx, true))
		if got := listing(t, m.dst); strings.Contains(got, "of the node") {
			t.Fatalf("copied\n%s", got)
		}
	}
}

func TestPlantedSymlinkIsNotTreatedAsStagedContent(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	outside := t.TempDir()
	write(t, outside+"/shadow", "of the node")
	must(t, os.Symlink(outside, filepath.Join(data, stagedDir)))
	_, err := s.Acquire(ctx, dataVolume, "db-2", nil)
	must(t, err)
	_, err = os.Stat(outside + "/shadow")
	must(t, err)
}

func TestSnapshotsLeaveRoomForTheVolume(t *testing.T) {
	testenv.Root(t)
	s := open(t)
	must(t, unix.Mount("tmpfs", s.dir, "tmpfs", 0, "size=4m"))
	data, err := s.Ensure(ctx, dataVolume, nil)
	must(t, err)
	for name := range strings.SplitSeq("abcdefghijklmnopqrst", "") {
		write(t, data+"/"+name, strings.Repeat("x", 101<<10))
	}
	_, err = s.Snapshot(ctx, "data", "", Freezer{})
	isKind(t, "snapshot", err, holdfast.ErrUnavailable)
	must(t, s.CheckRoom())
}

func TestARestoreLeavesRoomForTheVolume(t *testing.T) {
	testenv.Root(t)
	s := open(t)
	must(t, unix.Mount("tmpfs", s.dir, "tmpfs", 0, "size=4m"))
	data, err := s.Ensure(ctx, dataVolume, nil)
	must(t, err)
	for name := range strings.SplitSeq("abcdefghijklmnopqrst", "") {
		write(t, data+"/"+name, strings.Repeat("x", 68<<10))
	}
	_, err = s.Snapshot(ctx, "data", "", Freezer{})
	must(t, err)
	_, err = s.Restore(ctx, "data", "")
	isKind(t, "restore", err, holdfast.ErrUnavailable)
	must(t, s.CheckRoom())
}

func TestAnUnusedVolumeIsMountedForItsExport(t *testing.T) {
	testenv.Root(t)
	s, device := open(t), t.TempDir()
	write(t, device+"/file", "content of the device")
	must(t, s.Create(holdfast.Volume{Name: "data", DriverOpts: map[string]string{"type": "none", "o": "bind", "device": device}}))
	var tar strings.Builder
	must(t, s.ExportCurrent(ctx, "data", Freezer{}, &tar))
	if empty, _ := isEmpty(s.data("data")); !empty || !strings.Contains(tar.String(), "content of the device") {
		t.Errorf("unmounted afterwards: %v; exported %d bytes", empty, tar.Len())
	}
	if err := s.ExportCurrent(ctx, "none", Freezer{}, io.Discard); !errors.Is(err, holdfast.ErrNotFound) {
		t.Error(err)
	}
}
