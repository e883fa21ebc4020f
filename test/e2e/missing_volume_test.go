package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// A volume vanishes from a living node. Its service waits, and continues from a snapshot when told to.
func TestServiceWaitsForMissingVolume(t *testing.T) {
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

// The same for an inherited anonymous volume, the volume of a global service, and a directory that a volume binds.
func TestServiceWaitsForOtherMissingVolumeKinds(t *testing.T) {
	variantOf(t, TestServiceWaitsForMissingVolume)
	t.Parallel()
	n := netlab.New(t, "one")
	n.StartAgent()
	device := t.TempDir()
	if err := os.WriteFile(filepath.Join(device, "notes"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	a := deploy(t, n, fmt.Sprintf(`name: shop
x-server: &server
  x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, kind: stateful}
  deploy: {update_config: {monitor: 1ms}}
services:
  anonymous: {<<: *server, volumes: [/data]}
  bound: {<<: *server, volumes: ["bound:/data", "tick:/tick"]}
  global: {<<: *server, volumes: ["global:/data"], deploy: {mode: global, update_config: {monitor: 1ms}}}
volumes:
  bound: {driver_opts: {type: none, o: bind, device: %q}}
  global: {}
  tick: {x-holdfast: {snapshots: {every: 1s}}}
`, repository(t), device))
	all := volumes(n)
	if len(all) != 4 {
		t.Fatalf("volumes: %+v", all)
	}
	// The node looks at its volumes and takes snapshots on the same tick, so by a later snapshot it has recorded the identities.
	up := time.Now()
	n.Eventually(time.Minute, "the identities are recorded", func() error {
		if b := volumes(n)[3].Backups; len(b) == 0 || b[0].Taken.Before(up.Add(2*time.Second)) {
			return fmt.Errorf("there are %+v", b)
		}
		return nil
	})
	a.run("stop")
	for i, dir := range []string{filepath.Dir(all[0].Path), device, filepath.Dir(all[2].Path)} {
		if err := os.Rename(dir, filepath.Join(dir, "../.unmounted-"+all[i].Name)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(device, 0o755); err != nil {
		t.Fatal(err)
	}
	for i, service := range []string{"anonymous", "bound", "global"} {
		name := all[i].Name
		if r := a.Try(a.dir, "start", service); r.Code == 0 || !strings.Contains(r.Out+r.Err, "volume "+name+" is missing") {
			t.Errorf("start %s without its volume: %s%s", service, r.Out, r.Err)
			continue
		}
		n.Eventually(time.Minute, "volume ls names "+name, func() error {
			if out := a.run("volume", "ls"); !strings.Contains(out, name+": missing on node") {
				return errors.New(out)
			}
			return nil
		})
		a.run("volume", "recover", name, "--empty", "--on", n.Name)
		a.waitReady(service, 1)
	}
}
