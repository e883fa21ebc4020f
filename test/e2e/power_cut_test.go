package e2e

import (
	"cmp"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var fsyncMutants = flag.Bool("mutants", false, "run TestPowerCutFindsMissingFsyncs; `make run SUITE=fsync-mutants`")

// durableWrites are scenarios that get a write acknowledged on the only node of s, cut its power, and return what was lost. Each has
// a change to the source that removes the fsync on which it depends.
var durableWrites = []struct {
	name                    string
	run                     func(t *testing.T, s *netlab.Segment) error
	file, line, replacement string
}{
	{"session log", keepsSessions, "internal/session/wal/files.go", "return unix.Fdatasync(int(f.Fd()))", "_ = unix.Fdatasync; return nil"},
	{"volume snapshot", keepsSnapshot, "internal/volume/snapshot.go", "err := syncTree(tmp);", "err := error(nil);"},
	{"database manager's state", keepsEpoch, "internal/database/manager.go", "err = durable.WriteMode(", "_ = durable.Write; err = os.WriteFile("},
}

// oneWithDisk starts program on a node whose disk loses unflushed writes.
func oneWithDisk(t *testing.T, program string) *netlab.Segment {
	s := netlab.Cluster(t, 1)
	s.Nodes[0].Program = program
	s.Nodes[0].LimitDisk("2g")
	s.Nodes[0].StartAgent()
	return s
}

func TestPowerCutKeepsAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	s := oneWithDisk(t, "")
	for _, c := range durableWrites {
		if err := c.run(t, s); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
	}
}

// TestPowerCutFindsMissingFsyncs shows that the test above can fail.
func TestPowerCutFindsMissingFsyncs(t *testing.T) {
	if !*fsyncMutants {
		t.Skip("it takes long: make run SUITE=fsync-mutants")
	}
	for _, c := range durableWrites {
		t.Run(c.name, func(t *testing.T) {
			err := c.run(t, oneWithDisk(t, buildWith(t, c.file, c.line, c.replacement)))
			if t.Log(err); err == nil {
				t.Error("nothing was lost without the fsync")
			}
		})
	}
}

func keepsSessions(t *testing.T, s *netlab.Segment) error {
	a := deploy(t, s.Nodes[0], counting(t, 1, ""))
	p := newPlayer(a)
	for range 20 {
		a.Eventually(time.Minute, "the session counts", p.ask)
	}
	before := p.n
	a.PowerOff()
	netlab.PowerOn(a.Node)
	if a.Eventually(time.Minute, "the session counts again", p.ask); p.n <= before {
		return fmt.Errorf("a session counts to %d after %d", p.n, before)
	}
	a.run("down")
	return nil
}

func keepsSnapshot(t *testing.T, s *netlab.Segment) error {
	a := deploy(t, s.Nodes[0], serverApp(t, 1, `VERSION=one`, "    user: \"0\"\n    volumes: [\"data:/data\"]\nvolumes: {data: {}}\n"))
	a.waitReady("web", 1)
	resp, err := a.Client().Post("http://127.0.0.1/note?text=1", "", http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	a.run("volume", "snapshot", "shop_data")
	if err := keepsFiles(t, a.Node, "/notes"); err != nil {
		return err
	}
	a.run("down")
	return nil
}

func keepsEpoch(t *testing.T, s *netlab.Segment) error {
	b := newBank(t, s, engineOf(t, holdfast.Postgres))
	b.describe("x-holdfast: {database: postgres}")
	b.run("up")
	w := b.startTellers(1, 20*time.Millisecond)
	w.awaitCommits("at first")
	if err := keepsFiles(t, b.Node, "/epoch.json"); err != nil {
		return err
	}
	w.awaitCommits("after the power cut")
	return w.audit(b.Node)
}

// keepsFiles cuts the power of n, and returns an error if that changed the files of its volumes and snapshots whose paths end in suffix.
// Otherwise it starts n again.
func keepsFiles(t *testing.T, n *netlab.Node, suffix string) error {
	read := func() map[string]string {
		files := map[string]string{}
		filepath.WalkDir(filepath.Join(n.DataDir(), "volumes"), func(path string, _ fs.DirEntry, _ error) error {
			if strings.HasSuffix(path, suffix) {
				text, err := os.ReadFile(path)
				files[path] = cmp.Or(string(text), fmt.Sprint("empty: ", err))
			}
			return nil
		})
		return files
	}
	before := read()
	if len(before) == 0 {
		t.Fatalf("no file matches %s", suffix)
	}
	n.PowerOff()
	if after := read(); !maps.Equal(before, after) {
		return fmt.Errorf("the power cut changed %v to %v", before, after)
	}
	netlab.PowerOn(n)
	return nil
}
