package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/netlab"
)

// A volume vanishes from a living node. Its service waits, and continues from a snapshot when told to.
func TestAMissingVolumeIsWaitedFor(t *testing.T) {
	t.Parallel()
	n := netlab.New(t, "one")
	n.StartAgent()
	a := deploy(t, n, serverApp(t, 1, `VERSION=one`, "    user: \"0\"\n    volumes: [\"data:/data\"]\nvolumes:\n  data:\n    x-holdfast: {snapshots: {every: 24h}}\n"))
	a.waitReady("web", 1)
	resp, err := a.Client().Post("http://127.0.0.1/note?text=1", "", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	written := time.Now()
	a.run("volume", "snapshot", "shop_data")
	n.Eventually(time.Minute, "the manual snapshot is recorded", func() error {
		if b := volumes(n)[0].Backups; len(b) == 0 || b[0].Taken.Before(written) {
			return fmt.Errorf("there are %+v", b)
		}
		return nil
	})
	a.run("stop", "web")
	dir := filepath.Dir(volumes(n)[0].Path)
	if err := os.Rename(dir, filepath.Join(dir, "../.unmounted")); err != nil {
		t.Fatal(err)
	}
	if r := a.Try(a.dir, "start", "web"); r.Code == 0 || !strings.Contains(r.Out+r.Err, "volume shop_data is missing") {
		t.Fatalf("start without the volume: %s%s", r.Out, r.Err)
	}
	if out := a.run("volume", "ls"); !strings.Contains(out, "shop_data: missing on node") {
		t.Errorf("volume ls: %s", out)
	}
	t.Log(a.run("volume", "recover", "shop_data"))
	a.waitReady("web", 1)
	if notes, err := a.get("/note"); err != nil || lastNote(t, notes) != 1 {
		t.Errorf("after the recovery: %q, %v", notes, err)
	}
}
