package e2e

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

// writeNotes writes numbered notes through a gateway until ctx ends, and counts those that were acknowledged.
func (a app) writeNotes(ctx context.Context, acknowledged *atomic.Int64) {
	client := a.Client()
	for n := int64(1); ctx.Err() == nil; {
		resp, err := client.Post(fmt.Sprintf("http://127.0.0.1/note?text=%d", n), "", http.NoBody)
		if err != nil {
			continue
		}
		resp.Body.Close()
		if resp.StatusCode == http.StatusOK {
			acknowledged.Store(n)
			n++
		}
	}
}

// lastNote checks that notes are 1, 2, 3 … and returns the last.
func lastNote(t *testing.T, notes string) int64 {
	t.Helper()
	var last int64
	for line := range strings.Lines(notes) {
		n, err := strconv.ParseInt(strings.TrimSpace(line), 10, 64)
		if err != nil || n != last && n != last+1 { // a note whose response was lost is written again
			t.Fatalf("note %q comes after %d", line, last)
		}
		last = n
	}
	return last
}

func volumes(n *netlab.Node) []api.VolumeInfo {
	client := api.Dial(n.Socket())
	defer client.Close()
	all, err := client.Volumes(n.T.Context())
	if err != nil {
		n.T.Fatalf("list volumes: %v", err)
	}
	return all
}

// waitCopy waits for a copy of shop_data that was taken after the time given, and returns it.
func waitCopy(n *netlab.Node, after time.Time) (found holdfast.Backup) {
	n.T.Helper()
	n.Eventually(2*time.Minute, "a newer copy of the volume", func() error {
		all := volumes(n)
		for _, v := range all {
			for _, b := range v.Backups {
				if v.Name == "shop_data" && b.Copy() && b.Taken.After(after) {
					found = b
					return nil
				}
			}
		}
		return fmt.Errorf("there are %+v", all)
	})
	return found
}

// A volume's node is lost while its service writes. The service's status names the available
// backup. The service is recovered from it, on the node that holds it, with every write
// acknowledged before the backup. When the lost node rejoins, its old data is set aside and only
// one instance runs.
func TestVolumeRecoversFromBackup(t *testing.T) {
	t.Parallel()
	s := three(t)
	compose := strings.Replace(serverApp(t, 1, `VERSION=one`, "    user: \"0\"\n    volumes: [\"data:/data\"]\nvolumes:\n  data:\n    x-holdfast: {snapshots: {every: 1s, keep: 3, copies: 1}}\n"),
		"x-holdfast:\n", "x-holdfast:\n      kind: stateful\n", 1)
	a := deploy(t, s.Nodes[0], compose)
	owner := a.waitReady("web", 1)[0]
	home, rest := nodeOf(t, s, owner.Node)
	left := app{rest[0], a.dir}
	for _, n := range s.Nodes {
		n.Eventually(time.Minute, n.Name+" keeps a copy of the image", func() error {
			if r := n.Try(n.Dir, "image", "ls"); !strings.Contains(r.Out, "holdfast.local/shop/web") {
				return fmt.Errorf("it has %s%s", r.Out, r.Err)
			}
			return nil
		})
	}
	if r := left.Try(a.dir, "volume", "recover", "shop_data"); r.Code == 0 || !strings.Contains(r.Err, "is alive") {
		t.Errorf("recovered from a node that lives: %s%s", r.Out, r.Err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var acknowledged atomic.Int64
	done := make(chan struct{})
	go func() { defer close(done); left.writeNotes(ctx, &acknowledged) }()
	first := waitCopy(left.Node, time.Time{})
	second := waitCopy(left.Node, first.Taken)
	before := acknowledged.Load()
	if before == 0 {
		t.Fatal("no note was written")
	}
	third := waitCopy(left.Node, second.Taken) // begun after those notes, or one after it
	waitCopy(left.Node, third.Taken)
	home.PowerOff()
	left.Eventually(time.Minute, "the service waits and says for what", func() error {
		if out := left.run("plan", "--why", "web"); !strings.Contains(out, "which is dead") || !strings.Contains(out, "has a copy of") {
			return fmt.Errorf("it says %s", out)
		}
		return nil
	})
	stop()
	<-done
	if r := left.Try(a.dir, "volume", "recover", "shop_data"); r.Code == 0 || !strings.Contains(r.Err, "node rm "+home.Name) {
		t.Errorf("recovered from a node that may only be cut off: %s%s", r.Out, r.Err)
	}
	left.run("node", "rm", home.Name)
	if out := left.run("volume", "recover", "shop_data", "--dry-run"); !strings.Contains(out, "this loses data written on node "+home.Name+" after") {
		t.Errorf("what would be lost: %s", out)
	}
	begin := time.Now()
	t.Log(left.run("volume", "recover", "shop_data"))
	var now api.ReplicaView
	left.Eventually(time.Minute, "a replica elsewhere", func() error {
		for _, r := range left.ready("web") {
			if r.ID != owner.ID {
				now = r
				return nil
			}
		}
		return fmt.Errorf("none is ready")
	})
	t.Logf("recover → ready elsewhere: %s", time.Since(begin).Round(10*time.Millisecond))
	var notes string
	left.Eventually(time.Minute, "the service answers", func() (err error) { notes, err = left.get("/note"); return err })
	if last := lastNote(t, notes); last < before || now.Node == owner.Node {
		t.Errorf("it begins with %d notes; %d were acknowledged before the copy, %d in all", last, before, acknowledged.Load())
	}

	home.Boot()
	if out, err := home.Command(netlab.Binary(t), "agent", "--data", home.DataDir(), "--run", home.RunDir(), "--cgroup-parent", home.CgroupParent()).CombinedOutput(); err == nil || !strings.Contains(string(out), "was removed") {
		t.Fatalf("the agent of the removed node: %v, %s", err, out)
	}
	home.StartAgent(joinFlags(t, left.Node)...)
	var aside api.VolumeSnapshot
	client := api.Dial(left.Socket())
	defer client.Close()
	left.Eventually(2*time.Minute, "the former volume is set aside", func() error {
		all, err := client.Snapshots(t.Context(), "shop_data")
		for _, found := range all {
			if strings.HasPrefix(found.Reason, "set aside") {
				aside = found
				return nil
			}
		}
		return fmt.Errorf("there are %+v, %v", all, err) //nolint:errorlint // the error may be nil
	})
	text, err := client.ExportVolume(t.Context(), "shop_data", aside.ID)
	if err != nil {
		t.Fatal(err)
	}
	defer text.Close()
	kept := ""
	for in := tar.NewReader(text); ; {
		h, err := in.Next()
		if err != nil {
			break
		}
		if h.Name == "notes" {
			all, err := io.ReadAll(in)
			if err != nil {
				t.Fatal(err)
			}
			kept = string(all)
		}
	}
	if last := lastNote(t, kept); last < acknowledged.Load() {
		t.Errorf("what was set aside has %d notes of %d", last, acknowledged.Load())
	}
	if replicas := left.waitReady("web", 1); replicas[0].ID != now.ID {
		t.Errorf("replica %s has become %s", now.ID, replicas[0].ID)
	}
	left.Eventually(time.Minute, "an event tells of it", func() error {
		if events := left.run("events"); !strings.Contains(events, "has an outdated copy of volume") {
			return fmt.Errorf("there is %s", events)
		}
		return nil
	})
}

// A removed node's volumes stay listed although no app declares them. One is removed and one is
// imported. When the node rejoins, its original of the imported volume becomes a snapshot.
func TestVolumesOfARemovedNodeAreImportedOrRemoved(t *testing.T) {
	variantOf(t, TestVolumeRecoversFromBackup)
	t.Parallel()
	s := three(t)
	a, lost := app{s.Nodes[0], t.TempDir()}, s.Nodes[1]
	a.write("any file")
	for _, name := range []string{"imported", "abandoned"} {
		lost.Holdfast(lost.Dir, "volume", "import", name, a.dir)
	}
	a.run("volume", "export", "imported", "data.tar")
	lost.PowerOff()
	retryAt(a.Node, "node", "label", a.Name, "quorum=yes") // a removal that times out cannot be repeated
	a.run("node", "rm", "--force", lost.Name)
	retryAt(a.Node, "volume", "import", "imported", filepath.Join(a.dir, "data.tar"))
	if list := a.run("volume", "ls"); !strings.Contains(list, "abandoned") {
		t.Errorf("the removed node's volume is forgotten:\n%s", list)
	}
	a.run("volume", "rm", "abandoned")
	if list := a.run("volume", "ls"); strings.Contains(list, "abandoned") {
		t.Errorf("the removed volume is listed:\n%s", list)
	}

	lost.Boot()
	lost.StartAgent(joinFlags(t, a.Node)...)
	a.Eventually(2*time.Minute, "the original is set aside", func() error {
		if list := a.run("volume", "snapshots", "imported"); !strings.Contains(list, "set aside") {
			return errors.New(list)
		}
		return nil
	})
}

// A node of the backed-up cluster joins the restored cluster with a new token, and keeps its
// volume.
func TestAFormerNodeJoinsARestoredCluster(t *testing.T) {
	variantOf(t, TestBackupIsRestoredAndNodesAreRenumbered)
	t.Parallel()
	s := netlab.Cluster(t, 2)
	old, restored := app{s.Nodes[0], t.TempDir()}, s.Nodes[1]
	old.StartAgent()
	old.run("volume", "create", "data")
	old.run("cluster", "backup", "cluster.age", "--key", "backup.key")
	old.PowerOff()
	restored.StartAgent()
	restored.Holdfast(old.dir, "cluster", "restore", "cluster.age", "--key", "backup.key")

	old.Boot()
	old.StartAgent(joinFlags(t, restored)...)
	retryAt(restored, "volume", "export", "data", filepath.Join(old.dir, "data.tar"))
	if len(dataFiles(old.Node, "superseded-*/etcd")) != 1 {
		t.Error("the former state, which is newer than the backup, was not kept")
	}
}
