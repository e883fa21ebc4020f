package backup

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestSnapshotsAreUploaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, key, dir := newRig(t), must(age.GenerateX25519Identity()), filepath.Join(t.TempDir(), "unmounted")
		r.a.Destination = Destination{must(objstore.Open(dir, objstore.Options{})), []age.Recipient{key.Recipient()}}
		r.put(&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {
			Name: "data", Snapshots: &holdfast.SnapshotPolicy{Every: holdfast.Duration(time.Minute), Keep: 2, Upload: true},
		}}})
		for _, text := range []string{"one", "two", "three", "four", "five"} {
			if text == "three" {
				must(0, os.Mkdir(dir, 0o700))
			}
			r.volume(text)
			time.Sleep(time.Minute)
			r.look()
			r.a.syncUploads(t.Context(), r.state.Snapshot())
			b, _ := r.state.Snapshot().Backups.Get("data/" + r.a.Node)
			if (b.UploadFailed != "") != (text == "one" || text == "two") {
				t.Errorf("after snapshot %s the record is %+v", text, b)
			}
		}
		objects := must(r.a.Destination.Store.List(t.Context(), ""))
		if len(objects) != 2 || r.failures() != 1 {
			t.Fatalf("%d failure events; the destination has %v", r.failures(), objects)
		}
		stored := must(r.a.Destination.Store.Get(t.Context(), objects[1].Name))
		defer stored.Close()
		plain := must(zstd.NewReader(must(age.Decrypt(stored, key))))
		defer plain.Close()
		must(0, r.b.Volumes.Import(t.Context(), "restored", plain))
		path := must(r.b.Volumes.Ensure(t.Context(), holdfast.Volume{Name: "restored"}, nil))
		if got := string(must(os.ReadFile(filepath.Join(path, "file")))); got != "five" {
			t.Errorf("the newest upload has %q", got)
		}
	})
}
