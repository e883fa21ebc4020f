package volume

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// listing returns all paths below dir, sorted, with their content, links and owners.
func listing(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		name, _ := filepath.Rel(dir, path)
		fmt.Fprintf(&b, "%s %o %d:%d links %d", name, st.Mode, st.Uid, st.Gid, map[bool]uint64{false: uint64(st.Nlink)}[d.IsDir()])
		if d.Type().IsRegular() {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&b, " %q", text)
		}
		if d.Type()&os.ModeSymlink != 0 {
			to, _ := os.Readlink(path)
			fmt.Fprintf(&b, " -> %s", to)
		}
		b.WriteByte('\n')
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func newVolume(t *testing.T) (s *Store, data string) {
	t.Helper()
	s, err := Open(t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	data, err = s.Ensure(t.Context(), holdfast.Volume{Name: "data", Labels: map[string]string{"a": "b"}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	write(t, data+"/db/table", "one")
	write(t, data+"/db/log", "begin")
	must(t, os.Link(data+"/db/table", data+"/db/same"))
	must(t, os.Symlink("../../etc/passwd", data+"/link"))
	must(t, unix.Mkfifo(data+"/pipe", 0o600))
	must(t, os.Chmod(data+"/db/log", 0o600))
	must(t, os.Lchown(data+"/db/log", 70, 71))
	must(t, unix.Setxattr(data+"/db/log", "user.kind", []byte("wal"), 0))
	return s, data
}

// A snapshot includes all writes before the freeze, in whichever pass they were copied, and none
// after it.
func TestSnapshotOfAVolumeInUse(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	if _, err := s.Acquire(t.Context(), holdfast.Volume{Name: "data"}, "app-db-1", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Snapshot(t.Context(), "data", "", Freezer{}); !errors.Is(err, holdfast.ErrConflict) {
		t.Fatalf("a volume in use, and no way to make its users stand still: %v", err)
	}
	var want string
	resumed := false
	pause := func(context.Context, []string) (func(context.Context) error, error) {
		write(t, data+"/db/table", "two") // same length, and perhaps the same timestamp, as the copied content
		write(t, data+"/db/new/file", "new")
		must(t, os.RemoveAll(data+"/pipe"))
		must(t, os.RemoveAll(data+"/link"))
		must(t, os.Mkdir(data+"/link", 0o700))
		want = listing(t, data)
		return func(context.Context) error { resumed = true; return nil }, nil
	}
	snap, err := s.Snapshot(t.Context(), "data", "test", Freezer{Pause: pause})
	if err != nil {
		t.Fatal(err)
	}
	write(t, data+"/db/table", "three")
	if got := listing(t, s.SnapshotPath("data", snap.ID)); got != want || !resumed {
		t.Errorf("resumed %v; snapshot is\n%swant\n%s", resumed, got, want)
	}
	if !snap.Live || snap.Reason != "test" || snap.Bytes == 0 {
		t.Errorf("snapshot is %+v", snap)
	}
}

func TestRestore(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	want := listing(t, data)
	snap, err := s.Snapshot(t.Context(), "data", "", Freezer{})
	must(t, err)
	write(t, data+"/db/table", "lost")
	after := listing(t, data)
	if _, err := s.Acquire(t.Context(), holdfast.Volume{Name: "data"}, "app-db-1", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Restore(t.Context(), "data", ""); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("restored under a replica: %v", err)
	}
	must(t, s.Release(t.Context(), "app-db-1"))
	if _, err := s.Restore(t.Context(), "data", "never"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("restored from nothing: %v", err)
	}
	if _, err := s.Restore(t.Context(), "data", snap.ID); err != nil {
		t.Fatal(err)
	}
	if got := listing(t, data); got != want {
		t.Errorf("restored\n%swant\n%s", got, want)
	}
	all, err := s.Snapshots("data")
	must(t, err)
	if len(all) != 2 || listing(t, s.SnapshotPath("data", all[1].ID)) != after {
		t.Errorf("what was there is not kept: %+v", all)
	}
	must(t, s.Remove(t.Context(), "data"))
	if _, err := s.Restore(t.Context(), "data", snap.ID); err != nil || listing(t, data) != want {
		t.Errorf("a removed volume is not back: %v", err)
	}
	must(t, s.RemoveSnapshot("data", snap.ID))
	if _, err := s.FindSnapshot("data", snap.ID); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("a removed snapshot: %v", err)
	}
}

func TestExportedVolumeCanBeImported(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	snap, err := s.Snapshot(t.Context(), "data", "", Freezer{})
	must(t, err)
	var out bytes.Buffer
	must(t, s.Export(t.Context(), "data", snap.ID, &out))
	packed := out.Bytes()
	if err := s.Import(t.Context(), "data", bytes.NewReader(packed)); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("imported over a volume: %v", err)
	}
	must(t, s.Import(t.Context(), "copy", bytes.NewReader(packed)))
	if got, want := listing(t, s.data("copy")), listing(t, data); got != want {
		t.Errorf("imported\n%swant\n%s", got, want)
	}
	value := make([]byte, 16)
	if n, err := unix.Getxattr(s.data("copy")+"/db/log", "user.kind", value); err != nil || string(value[:n]) != "wal" {
		t.Errorf("attribute %q, %v", value[:max(n, 0)], err)
	}
	err = s.Import(t.Context(), "half", bytes.NewReader(packed[:len(packed)/2]))
	if _, there := s.Inspect("half"); !errors.Is(err, holdfast.ErrInvalid) || !errors.Is(there, holdfast.ErrNotFound) {
		t.Errorf("half a tar: %v; the volume: %v", err, there)
	}
}

// A sparse file stays sparse in a snapshot and through export and import.
func TestSparseFilesStaySparse(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	f, err := os.Create(filepath.Join(data, "disk"))
	must(t, err)
	const size = 64 << 20
	_, err = f.WriteAt([]byte("middle"), size/2)
	must(t, errors.Join(err, f.Truncate(size), f.Close()))
	snap, err := s.Snapshot(t.Context(), "data", "", Freezer{})
	must(t, err)
	var out bytes.Buffer
	must(t, Pack(t.Context(), data, &out))
	must(t, s.Import(t.Context(), "copy", &out))
	for _, dir := range []string{s.SnapshotPath("data", snap.ID), s.data("copy")} {
		var st unix.Stat_t
		must(t, unix.Stat(filepath.Join(dir, "disk"), &st))
		if st.Size != size || st.Blocks*512 > size/2 {
			t.Errorf("%s/disk has %d bytes and takes %d", dir, st.Size, st.Blocks*512)
		}
		if same, err := sameContent(filepath.Join(data, "disk"), filepath.Join(dir, "disk")); !same || err != nil {
			t.Errorf("%s/disk holds something else: %v", dir, err)
		}
	}
}

// A crash leaves no partial snapshot.
func TestPartialSnapshotIsNeverVisible(t *testing.T) {
	testenv.Root(t)
	s, data := newVolume(t)
	crash := errors.New("power cut")
	err := s.addSnapshot(&Snapshot{Volume: "data"}, func(dir string) error {
		must(t, copyTree(t.Context(), data, dir, nil))
		if all, err := s.Snapshots(""); err != nil || len(all) != 0 {
			t.Errorf("it shows: %v, %v", all, err)
		}
		must(t, os.CopyFS(filepath.Join(s.dir, newPrefix+"crashed"), os.DirFS(filepath.Join(dir, "db"))))
		return crash
	})
	if !errors.Is(err, crash) {
		t.Fatal(err)
	}
	again, err := Open(s.dir, nil)
	must(t, err)
	if all, err := again.Snapshots(""); err != nil || len(all) != 0 {
		t.Errorf("after a crash: %v, %v", all, err)
	}
	again.Clear()
	if left, _ := filepath.Glob(filepath.Join(s.dir, newPrefix+"*")); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

// FuzzUnpack checks that no tar can write outside the directory.
func FuzzUnpack(f *testing.F) {
	s, err := Open(f.TempDir(), nil)
	if err != nil {
		f.Fatal(err)
	}
	if data, err := s.Ensure(context.Background(), holdfast.Volume{Name: "data"}, nil); err != nil || os.WriteFile(data+"/a", []byte("b"), 0o600) != nil {
		f.Fatal(err)
	}
	snap, err := s.Snapshot(context.Background(), "data", "", Freezer{})
	if err != nil {
		f.Fatal(err)
	}
	var out bytes.Buffer
	if err := s.Export(context.Background(), "data", snap.ID, &out); err != nil {
		f.Fatal(err)
	}
	f.Add(out.Bytes())
	var same bytes.Buffer
	if err := s.Send(context.Background(), "data", snap.ID, snap.Created, &same); err != nil {
		f.Fatal(err)
	}
	f.Add(same.Bytes())
	var patches bytes.Buffer
	if err := s.Sender("data").Finish(context.Background(), nil, &patches); err != nil {
		f.Fatal(err)
	}
	f.Add(patches.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		dir := t.TempDir()
		inside, base := filepath.Join(dir, "in"), t.TempDir()
		must(t, os.Mkdir(inside, 0o755))
		write(t, base+"/a", "b")
		old, err := os.OpenRoot(base)
		must(t, err)
		defer old.Close()
		_ = unpack(t.Context(), io.LimitReader(bytes.NewReader(data), 1<<20), inside, old, func(root *os.Root, h *tar.Header, r io.Reader) error {
			return patchCopy(old, root, h, r, s.CheckRoom)
		})
		if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
			t.Errorf("landed outside: %v, %v", entries, err)
		}
	})
}

func TestManualSnapshotsAreBounded(t *testing.T) {
	testenv.Root(t)
	s, _ := newVolume(t)
	s.maxManual = 2
	take := func() error {
		_, err := s.Snapshot(ctx, "data", "", Freezer{})
		return err
	}
	schedule := func() {
		_, err := s.Schedule(ctx, "data", "", Freezer{})
		must(t, err)
	}
	first, err := s.Snapshot(ctx, "data", "", Freezer{})
	must(t, err)
	schedule()
	must(t, take())
	isKind(t, "one too many", take(), holdfast.ErrConflict)
	schedule()
	must(t, s.RemoveSnapshot("data", first.ID))
	must(t, take())
}
