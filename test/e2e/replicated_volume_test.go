package e2e

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/test/netlab"
)

var volumeFaults = flag.Int("volumefaults", 0, "number of faults in TestVolumeSurvivesFaults; 0 skips it")

// volumeLab runs a server that appends notes to the first of its two volumes, on nodes that lose unflushed writes in a power cut.
type volumeLab struct {
	app
	segment *netlab.Segment
	server  string // the service
	writers []*noteWriter
	watches []*statusWatch
}

const threeCopies = "x-holdfast: {replicas: 3, size: 1g}"

func twoVolumeApp(t *testing.T, settings string) string {
	return strings.Replace(notesApp(t, settings), `"data:/data"`, `"data:/data", "extra:/extra"`, 1) + "  extra: {" + settings + "}\n"
}

func volumeCluster(t *testing.T, disk string) *netlab.Segment {
	s := netlab.Cluster(t, 3)
	for _, n := range s.Nodes {
		n.LimitDisk(disk)
		ownProgram(t, n)
	}
	startAll(t, s)
	return s
}

func newVolumeLab(t *testing.T, settings string) *volumeLab {
	s := volumeCluster(t, "1g")
	return &volumeLab{app: deploy(t, s.Nodes[0], twoVolumeApp(t, settings)), segment: s, server: "notes"}
}

func (l *volumeLab) home() *netlab.Node { return l.hostOf(l.server, l.segment.Nodes) }

// after returns the next node, in a circle.
func (l *volumeLab) after(n *netlab.Node) *netlab.Node {
	return l.segment.Nodes[(slices.Index(l.segment.Nodes, n)+1)%3]
}

func volumePath(n *netlab.Node, volume, file string) string {
	return filepath.Join(n.DataDir(), "volumes", "shop_"+volume, "_data", file)
}

// ext4Attribute returns the path of a sysfs file of a volume that n has mounted.
func ext4Attribute(n *netlab.Node, volume, name string) string {
	device := strings.TrimSpace(n.Output("findmnt", "-no", "SOURCE", "-T", volumePath(n, volume, ".")))
	return filepath.Join("/sys/fs/ext4", filepath.Base(device), name)
}

func imagesOn(n *netlab.Node) []string {
	images, _ := filepath.Glob(filepath.Join(n.DataDir(), "volumes/.copies/*/image"))
	return images
}

// awaitSafe waits until the safety report does or does not promise that the service survives the loss of a node.
func (l *volumeLab) awaitSafe(want bool) {
	l.T.Helper()
	l.Eventually(2*time.Minute, fmt.Sprint("the loss of a node is safe: ", want), func() error {
		out := l.Try(l.dir, "safety", l.server).Out
		for line := range strings.Lines(out) {
			if strings.Contains(line, "a node is down") && strings.Contains(line, " yes ") == want {
				return nil
			}
		}
		time.Sleep(300 * time.Millisecond) // the CLI is expensive
		return errors.New(out + l.Try(l.dir, "volume", "ls").Out)
	})
}

// during writes notes through another node than spared while change runs, and checks that no note has ever been lost.
func (l *volumeLab) during(what string, spared *netlab.Node, change func()) {
	l.T.Helper()
	l.Node = l.after(spared)
	notes, stop := writeNotes(l.Node, l.watches...)
	notes.progress(l.app)
	change()
	notes.progress(l.app)
	stop()
	for _, watch := range l.watches {
		watch.forgetClients()
	}
	l.writers = append(l.writers, notes)
	l.T.Logf("%s: the longest gap among %d notes was %v", what, len(notes.acked), notes.gap.Round(time.Millisecond))
	stored := map[string]bool{}
	for note := range strings.FieldsSeq(strings.ReplaceAll(l.mustGet("/note"), "\x00", "\n")) { // an unflushed append may leave zeros
		stored[note] = true
	}
	for _, w := range l.writers {
		for note := range w.acked {
			if !stored[note] {
				l.T.Fatalf("%s: note %s is lost", what, note)
			}
		}
	}
}

// checkCopies checks with standard tools that all copies are identical and clean.
func (l *volumeLab) checkCopies() {
	l.T.Helper()
	l.awaitSafe(true)
	home := l.home()
	for i, volume := range []string{"data", "extra"} {
		func() {
			point := filepath.Join(home.DataDir(), "volumes/.replicated/shop_"+volume)
			home.Output("fsfreeze", "--freeze", point)
			defer home.Output("fsfreeze", "--unfreeze", point)
			l.Eventually(time.Minute, "the copies of "+volume+" are identical", func() (err error) {
				for _, n := range l.segment.Nodes {
					err = errors.Join(err, hasDataOf(imagesOn(n)[i], imagesOn(home)[i]), hasDataOf(imagesOn(home)[i], imagesOn(n)[i]))
				}
				return err
			})
			home.Output("e2fsck", "-fn", imagesOn(home)[i])
		}()
	}
}

// hasDataOf compares image with the allocated ranges of other.
func hasDataOf(image, other string) error {
	a, errA := os.Open(image)
	b, errB := os.Open(other)
	defer a.Close()
	defer b.Close()
	got, want := make([]byte, 1<<16), make([]byte, 1<<16)
	at, err := int64(0), errors.Join(errA, errB)
	for ; err == nil; at += int64(len(want)) {
		if at, err = b.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			return nil
		}
		n, _ := a.ReadAt(got, at)
		if m, _ := b.ReadAt(want, at); string(got[:n]) != string(want[:m]) {
			return fmt.Errorf("%s and %s differ near byte %d", image, other, at)
		}
	}
	return err
}

func (l *volumeLab) cutAllPower() {
	for _, n := range l.segment.Nodes {
		n.PowerOff()
	}
	netlab.PowerOn(l.segment.Nodes...)
}

func TestReplicatedVolume(t *testing.T) {
	t.Parallel()
	l := newVolumeLab(t, "")
	home := l.home()
	l.during("conversion", home, func() {
		l.write(twoVolumeApp(t, threeCopies))
		l.run("up")
		l.awaitSafe(true)
	})
	l.during("power cut", home, home.PowerOff)
	l.awaitSafe(false)
	netlab.PowerOn(home)
	l.checkCopies()

	home = l.home()
	l.during("killed storage process", home, func() { unix.Kill(home.Process("storage"), unix.SIGKILL) })
	l.awaitSafe(true)

	home = l.home()
	home.Output("sh", "-c", "echo unflushed >$0", volumePath(home, "extra", "file"))
	l.during("drain", home, func() { l.run("node", "drain", home.Name) })
	if next := l.home(); next == home || next.Output("cat", volumePath(next, "extra", "file")) != "unflushed\n" {
		t.Fatalf("after a drain of %s, the service is on %s or lacks a file", home.Name, next.Name)
	}
	l.during("conversion back", home, func() {
		l.write(twoVolumeApp(t, ""))
		l.run("up")
		l.awaitNoCopies()
	})
}

func (l *volumeLab) awaitNoCopies() {
	l.T.Helper()
	for _, n := range l.segment.Nodes {
		l.becomes("the copies on "+n.Name, "[]", func() (string, error) { return fmt.Sprint(imagesOn(n)), nil })
	}
}

func TestReplicatedVolumeUpkeep(t *testing.T) {
	variantOf(t, TestReplicatedVolume)
	next := buildOf(t, "v0.1.0")
	t.Parallel()
	l := newVolumeLab(t, threeCopies)
	l.awaitSafe(true)
	home, replica := l.home(), l.waitReady("notes", 1)[0].ID
	process, standby := home.Process("storage"), l.after(l.after(home))
	l.during("agent crash", home, func() { home.KillAgent(); home.StartAgain() })
	l.during("upgrade", home, func() { l.run("cluster", "upgrade", "--binary", next) })
	l.awaitSafe(true)
	l.during("power cut of a standby", standby, standby.PowerOff)
	if now := l.waitReady("notes", 1)[0].ID; now != replica || home.Process("storage") == process {
		t.Errorf("replica %s is now %s, or the storage process was not upgraded", replica, now)
	}
	l.Eventually(time.Minute, "a restore does not guess the newest snapshot", func() error {
		if out := l.Try(l.dir, "volume", "restore", "shop_data").Err; !strings.Contains(out, "may have the newest") {
			return errors.New(out)
		}
		return nil
	})
	netlab.PowerOn(standby)
	l.awaitSafe(true)
	standby.Output("rm", "-r", filepath.Dir(imagesOn(standby)[1])) // of the idle volume
	l.becomes("a deleted copy is rebuilt", "2", func() (string, error) { return fmt.Sprint(len(imagesOn(standby))), nil })
	l.awaitSafe(true)

	home.Output("sh", "-c", "echo unflushed >$0", volumePath(home, "extra", "file"))
	l.Eventually(20*time.Second, "a new file is written out before the kernel's 30 s", func() error {
		return home.Command("grep", "-qx", "0", ext4Attribute(home, "extra", "delayed_allocation_blocks")).Run()
	})
	l.during("file system error", home, func() {
		if err := os.WriteFile(ext4Attribute(home, "data", "trigger_fs_error"), []byte("test"), 0); err != nil {
			t.Fatal(err)
		}
	})
	l.checkCopies()
	home = l.home()
	l.during("no agent and no standby", home, func() {
		home.KillAgent()
		l.segment.Isolate(home)
		if err := home.Command("sh", "-c", "echo x | dd of=$0 conv=fsync", volumePath(home, "extra", "file")).Run(); err == nil { // it must not hang
			t.Error("an isolated primary has acknowledged a write")
		}
		l.segment.Heal()
		home.StartAgain()
	})
	l.during("power cut of all nodes", home, l.cutAllPower)
	l.checkCopies()
	home = l.home()
	l.run("volume", "snapshot", "shop_data") // an older one, which must not stand in for the newest
	l.during("move", home, func() { l.run("volume", "move", "shop_data") })

	l.run("volume", "snapshot", "shop_data")
	l.run("volume", "move", "shop_data", "--to", home.Name)
	l.waitReady("notes", 1)
	home.Output("rm", volumePath(home, "data", "notes"))
	l.run("stop")
	_, advice, found := strings.Cut(l.Try(l.dir, "volume", "restore", "shop_data").Err, "first run holdfast ")
	if !found {
		t.Fatal("a restore has ignored the newest snapshot, which is on another node")
	}
	l.run(strings.Fields(advice)...)
	l.run("volume", "restore", "shop_data")
	l.run("start")
	l.during("restore", home, func() {})
	l.run("down")
	l.run("up")
	l.during("down and up", home, func() {})
	l.run("down", "--volumes")
	l.awaitNoCopies()
}

func TestVolumeFillsNoDisk(t *testing.T) {
	variantOf(t, TestReplicatedVolume)
	t.Parallel()
	l := newVolumeLab(t, "x-holdfast: {replicas: 3}")
	l.awaitSafe(true)
	home, replica := l.home(), l.waitReady("notes", 1)[0].ID
	large := volumePath(home, "extra", "large")
	if out, _ := home.Command("timeout", "120", "sh", "-c", "yes >$0", large).CombinedOutput(); !strings.Contains(string(out), "No space left") {
		t.Fatalf("the writer got %q", out)
	}
	home.Output("sync", large)
	l.Eventually(time.Minute, "an alert names the disks", func() error {
		if out := l.Try(l.dir, "alerts").Out; !strings.Contains(out, "free disk space on the nodes of its copies") {
			return errors.New(out)
		}
		return nil
	})
	l.awaitSafe(true)
	home.Output("rm", large)
	l.during("removal of the file", home, func() {})
	if now := l.waitReady("notes", 1)[0].ID; now != replica {
		t.Errorf("replica %s is now %s", replica, now)
	}

	small := l.after(home) // one smaller disk must neither limit the volume nor fill up
	l.Eventually(time.Minute, "the copy has shrunk", func() error {
		return small.Command("sh", "-c", "test $(du -m $0 | cut -f1) -lt 80", imagesOn(small)[1]).Run()
	})
	small.Output("sh", "-c", "fallocate -l $(($(df --output=avail -k $0 | tail -1) - 100000))k $0/other", small.DataDir())
	l.during("a file that one disk has no room for", small, func() {
		l.Eventually(time.Minute, "the file is written", func() error {
			return home.Command("sh", "-c", "yes | head -c 150m >$0 && sync $0", large).Run()
		})
		l.Eventually(time.Minute, "the copy has stopped", func() error {
			if out := l.Try(l.dir, "alerts").Out; !strings.Contains(out, "has a problem: the disk is almost full") {
				return errors.New(out)
			}
			return nil
		})
	})
	small.Output("fallocate", "-l", "5m", filepath.Join(small.DataDir(), "last"))
	home.Output("rm", large)
	l.checkCopies()

	home.Output("sh", "-c", "yes | head -c 20m >$0 && sync $0", large)
	small.FillDisk()
	l.Node = home
	l.run("down", "--volumes")
	l.awaitNoCopies()
}

// It follows the guide.
func TestBindMountBecomesAReplicatedVolume(t *testing.T) {
	variantOf(t, TestReplicatedVolume)
	t.Parallel()
	s := volumeCluster(t, "1g")
	home, dir := s.Nodes[0], filepath.Join(s.Nodes[0].DataDir(), "wiki")
	after := notesApp(t, threeCopies)
	before := strings.Replace(after, `"data:/data"`, `"`+dir+`:/data"`, 1)
	home.Output("mkdir", dir)
	l := &volumeLab{app: deploy(t, home, before), segment: s, server: "notes"}
	replica := l.waitReady("notes", 1)[0].ID
	copyFiles := func(flags string) {
		home.Output("sh", "-c", "rsync -aHAX --numeric-ids --delete "+flags+" $0/ $1/", dir, volumePath(home, "data", ""))
	}
	here := func(args ...string) { home.Holdfast(l.dir, args...) } // a bind mount is on the node that deploys it
	l.during("first copy", home, func() {
		l.write(strings.Replace(before, "services:\n", fmt.Sprintf(
			"services:\n  import: {x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}, volumes: ['data:/data']}\n", repository(t)), 1))
		here("up")
		if l.hostOf("import", s.Nodes) != home {
			here("volume", "move", "shop_data", "--to", home.Name)
		}
		copyFiles("")
	})
	if now := l.waitReady("notes", 1)[0].ID; now != replica {
		t.Errorf("the first copy has replaced replica %s", replica)
	}
	l.during("last changes", home, func() {
		l.write(after)
		here("stop", "notes")
		copyFiles("--checksum")
		home.Output("sync", "-f", volumePath(home, "data", ""))
		here("up", "--remove-orphans")
	})
	l.awaitSafe(true)
	l.during("power cut", home, home.PowerOff)
}

// Every third fault hits while the copies still recover from the previous one.
func TestVolumeSurvivesFaults(t *testing.T) {
	if *volumeFaults == 0 {
		t.Skip("a long fault run: make run SUITE=volume-faults")
	}
	l := newVolumeLab(t, threeCopies)
	l.awaitSafe(true)
	l.watches = append(l.watches, watchStatus(t, l.segment))
	storageFaults := []netlab.Kind{
		netlab.ProcessDies("storage"), netlab.ProcessStops("storage"), netlab.ProcessHangs("storage"), netlab.Lasting(longFault, netlab.ProcessHangs("storage")),
	}
	for number, f := range randomFaults(l.segment, *faultSeed, *volumeFaults, storageFaults...) {
		l.during(fmt.Sprintf("  fault %d, with the primary on %s", number, l.home().Name), f.Node, func() {
			if f.Do(); number%10 == 0 {
				l.cutAllPower()
			}
		})
		if number%3 != 2 {
			l.checkCopies()
		}
	}
}
