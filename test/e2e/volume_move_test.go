package e2e

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

var worldMiB = flag.Int("world", 16, "size of the file that TestAVolumeMovesAndFailsOver moves, in MiB")

func notesApp(t *testing.T, policy string) string {
	return fmt.Sprintf(`name: shop
services:
  notes:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, route: {path: /, port: 8080}}
    user: "0"
    volumes: ["data:/data"]
volumes:
  data: {%s}
`, repository(t), policy)
}

// noteWriter appends numbered notes through a gateway, and records when each was acknowledged.
type noteWriter struct {
	mu    sync.Mutex
	acked map[string]time.Time
	gap   time.Duration // the longest between two acknowledgments
}

func writeNotes(n *netlab.Node) (w *noteWriter, stop func()) {
	w = &noteWriter{acked: map[string]time.Time{}}
	done, ended, client := make(chan struct{}), make(chan struct{}), n.Client()
	go func() {
		defer close(ended)
		for i, last := 0, time.Now(); ; i++ {
			select {
			case <-done:
				return
			case <-time.After(20 * time.Millisecond):
			}
			text := fmt.Sprint(n.Name, "-", last.UnixNano(), "-", i)
			if resp, err := client.Post("http://127.0.0.1/note?text="+text, "", nil); err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK {
				w.mu.Lock()
				w.acked[text], w.gap, last = time.Now(), max(w.gap, time.Since(last)), time.Now()
				w.mu.Unlock()
			}
		}
	}()
	stop = sync.OnceFunc(func() { close(done); <-ended })
	n.T.Cleanup(stop)
	return w, stop
}

// progress waits for 20 more acknowledgments.
func (w *noteWriter) progress(a app) {
	a.T.Helper()
	count := func() int { w.mu.Lock(); defer w.mu.Unlock(); return len(w.acked) }
	before := count()
	a.becomes("notes are written", "true", func() (string, error) { return fmt.Sprint(count() > before+20), nil })
}

// lost returns when the notes that are missing were acknowledged. The writer must have stopped.
func (w *noteWriter) lost(a app) (at []time.Time) {
	stored := strings.Fields(a.mustGet("/note"))
	for text, acked := range w.acked {
		if !slices.Contains(stored, text) {
			at = append(at, acked)
		}
	}
	return at
}

func TestAVolumeMovesAndFailsOver(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	s.StartAgents()
	a := deploy(t, s.Nodes[0], notesApp(t, ""))
	home := func() *netlab.Node {
		id := a.waitReady("notes", 1)[0].Node
		cluster, err := clusterOf(a.Node)
		for _, n := range cluster.Nodes {
			if i := slices.IndexFunc(s.Nodes, func(lab *netlab.Node) bool { return lab.Name == n.Name }); n.ID == id {
				return s.Nodes[i]
			}
		}
		t.Fatalf("no node %s: %v", id, err)
		return nil
	}
	world := func() string { return filepath.Join(home().DataDir(), "volumes/shop_data/_data/world") }
	first := home()
	first.Output("dd", "if=/dev/urandom", "of="+world(), "bs=1M", fmt.Sprint("count=", *worldMiB), "status=none")
	changing := first.Command("sh", "-c", "while sleep 0.2; do printf x | dd of=$0 bs=1 seek=5 conv=notrunc,nocreat status=none || exit; done", world())
	if err := changing.Start(); err != nil { // so that the last pass must read all of it
		t.Fatal(err)
	}
	defer changing.Wait()
	defer changing.Process.Kill()
	notes, stop := writeNotes(a.Node)
	notes.progress(a)
	sum := strings.Fields(first.Output("sh", "-c", "tail -c +7 $0 | sha256sum", world()))[0]

	r := a.Try(a.dir, "node", "drain", first.Name)
	t.Log(r.Out, r.Err)
	notes.progress(a)
	if stop(); r.Code != 0 || home() == first || len(notes.lost(a)) > 0 || !strings.HasPrefix(home().Output("sh", "-c", "tail -c +7 $0 | sha256sum", world()), sum) {
		t.Fatalf("drain exits with %d; the volume is on %s, and lacks %d notes or has another world", r.Code, home().Name, len(notes.lost(a)))
	}
	t.Logf("a drain with %d MiB lost 0 of %d notes; the longest gap was %v", *worldMiB, len(notes.acked), notes.gap)
	a.run("node", "undrain", first.Name)

	const maxLoss = 30 * time.Second
	if err := os.Remove(world()); err != nil {
		t.Fatal(err)
	}
	a.write(notesApp(t, fmt.Sprintf("x-holdfast: {snapshots: {every: 2s, keep: 2, copies: 1, failover: %v}}", maxLoss)))
	a.run("up")
	a.run("restart", "notes")
	victim := home()
	a.Node = s.Nodes[(slices.Index(s.Nodes, victim)+1)%3]
	notes, stop = writeNotes(a.Node)
	notes.progress(a)
	a.becomes("safety predicts the failover", "true", func() (string, error) {
		return fmt.Sprint(strings.Contains(a.run("safety"), "never more than 30s")), nil
	})
	victim.PowerOff()
	cut := time.Now()
	a.Eventually(time.Minute, "the service fails over", func() error { _, err := a.get("/note"); return err })
	notes.progress(a)
	stop()
	lost := notes.lost(a)
	t.Logf("a power cut lost %d of %d notes; the longest gap was %v", len(lost), len(notes.acked), notes.gap)
	if slices.ContainsFunc(lost, func(at time.Time) bool { return cut.Sub(at) > maxLoss }) || len(strings.Fields(a.mustGet("/note"))) <= len(notes.acked)-len(lost) {
		t.Errorf("notes from before the bound are lost: %v", lost)
	}
}
