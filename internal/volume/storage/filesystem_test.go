package storage

import (
	"bytes"
	"context"
	"crypto/rand"
	"log/slog"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/volume/block"
	"github.com/holdfast/holdfast/internal/volume/fusefile"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

const copyEnv = "HOLDFAST_TEST_COPY"

// With copyEnv set, the test binary serves that copy on descriptor 3.
func TestMain(m *testing.M) {
	dir := os.Getenv(copyEnv)
	if dir == "" {
		os.Exit(m.Run())
	}
	member := block.NewMember(block.Config{
		Node: "a", Incarnation: "1", Open: block.Dir(dir), Changed: func() {}, Throttle: func(context.Context, int) error { return nil }, Log: slog.Default(),
	}, &holdfast.ReplicatedVolume{
		Replication: holdfast.Replication{Size: holdfast.MinVolumeSize}, Database: holdfast.Database{Phase: holdfast.DatabaseActive, Primary: "a", Replica: "1"},
	})
	go member.Run(context.Background())
	fusefile.Serve(os.NewFile(3, "/dev/fuse"), member.Primary(), holdfast.MaxVolumeSize)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mountCopy mounts the copy in dir. kill kills its server.
func mountCopy(t *testing.T, dir string) (fs *fileSystem, kill func()) {
	testenv.Root(t)
	conn, err := fusefile.Mount(dir + "/device")
	must(t, err)
	server := exec.Command("/proc/self/exe")
	server.Env, server.ExtraFiles, server.Stderr = []string{copyEnv + "=" + dir}, []*os.File{conn}, os.Stderr
	must(t, Config{Log: slog.Default()}.start(server))
	conn.Close()
	kill = func() { server.Process.Kill(); server.Wait() }
	t.Cleanup(func() { kill(); unmount(dir + "/mnt") })
	fs, err = mount(t.Context(), dir+"/device", dir+"/mnt", holdfast.MinVolumeSize, true)
	must(t, err)
	return fs, kill
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("never: " + what)
		}
	}
}

func TestFileSystemRecoversAndDiscards(t *testing.T) {
	dir, data := t.TempDir(), bytes.Repeat([]byte(rand.Text()), 1<<20)
	fs, kill := mountCopy(t, dir)
	file := fs.point + "/file"
	must(t, os.WriteFile(file, data, 0o600))
	if must(t, syncFS(fs.point)); fs.dead() || fs.failed() {
		t.Fatal("a new file system is dead or has failed")
	}
	must(t, os.WriteFile(fs.attribute("trigger_fs_error"), []byte("test"), 0))
	eventually(t, "the error is noticed", fs.failed)
	kill()
	eventually(t, "the dead server is noticed", fs.dead)
	must(t, unmount(fs.point))

	fs, _ = mountCopy(t, dir)
	if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, data) || fs.failed() {
		t.Fatalf("the file has changed, or the error remains: %v", err)
	}
	must(t, os.Remove(file))
	eventually(t, "the space is freed", func() bool {
		var st unix.Stat_t
		return syncFS(fs.point) == nil && unix.Stat(dir+"/image", &st) == nil && st.Blocks*512 < int64(len(data))/2
	})
}

func TestFileSystemGrowsWhileMounted(t *testing.T) {
	if !CanGrow() {
		t.Skip("the kernel withholds CAP_SYS_RESOURCE")
	}
	fs, _ := mountCopy(t, t.TempDir())
	must(t, fs.grow(t.Context(), 4<<30))
	if space, err := diskspace.Of(fs.point); err != nil || space.Size < 3<<30 || space.Size > 4<<30 {
		t.Errorf("it has %d bytes: %v", space.Size, err)
	}
}
