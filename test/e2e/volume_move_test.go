package e2e

import (
	"flag"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var worldMiB = flag.Int("world", 16, "size of the file that TestAVolumeMoves moves, in MiB")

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

// writeNotes tells the watches of each acknowledgment.
func writeNotes(n *netlab.Node, watches ...*statusWatch) (w *noteWriter, stop func()) {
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
				for _, watch := range watches {
					watch.served("the writer of notes")
				}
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

// hostOf returns the node that runs the only replica of a service, once that is ready.
func (a app) hostOf(service string, nodes []*netlab.Node) *netlab.Node {
	a.T.Helper()
	id := a.waitReady(service, 1)[0].Node
	cluster, err := clusterOf(a.Node)
	for _, n := range cluster.Nodes {
		if n.ID == id {
			return nodes[slices.IndexFunc(nodes, func(lab *netlab.Node) bool { return lab.Name == n.Name })]
		}
	}
	a.T.Fatalf("no node %s: %v", id, err)
	return nil
}

func TestAVolumeMoves(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 3)
	s.StartAgents()
	a := deploy(t, s.Nodes[0], notesApp(t, ""))
	home := func() *netlab.Node { return a.hostOf("notes", s.Nodes) }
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
}

// Each fault hits each end of a move in each phase. The move may fail, but no acknowledged note is lost.
func TestGamesVolumeMovesSurviveFaults(t *testing.T) {
	_, nodes, _ := gameCluster(t)
	a := deploy(t, nodes[0], notesApp(t, ""))
	world := func(n *netlab.Node) string { return filepath.Join(n.DataDir(), "volumes/shop_data/_data/world") }
	from := a.hostOf("notes", nodes)
	from.Output("dd", "if=/dev/urandom", "of="+world(from), "bs=1M", "count=128", "status=none", "conv=fsync")
	sum := strings.Fields(from.Output("sha256sum", world(from)))[0]
	for _, phase := range []holdfast.MovePhase{holdfast.MoveCopying, holdfast.MoveStopping, holdfast.MoveFinishing, holdfast.MoveDone} {
		for _, fault := range []string{
			"kill the sender's agent", "reboot the sender", "power off the sender", "kill the receiver's agent", "reboot the receiver", "power off the receiver",
		} {
			i := slices.Index(nodes, from)
			to, victim := nodes[(i+1)%3], from
			if a.Node = nodes[(i+2)%3]; strings.Contains(fault, "receiver") {
				victim = to
			}
			notes, stop := writeNotes(a.Node)
			notes.progress(a)
			a.run("volume", "move", "--detach", "shop_data", "--to", to.Name)
			hit := awaitMove(a.Node, phase)
			if strings.HasPrefix(fault, "kill") {
				victim.KillAgent()
				victim.StartAgain()
			} else {
				if victim.PowerOff(); strings.HasPrefix(fault, "power off") {
					awaitMove(a.Node, holdfast.MoveDone)
				}
				netlab.PowerOn(victim)
			}
			end := awaitMove(a.Node, holdfast.MoveDone)
			notes.progress(a)
			stop()
			from = a.hostOf("notes", nodes)
			t.Logf("%s while %s: %s %s; %d notes", fault, hit.Phase, end.Phase, end.Reason, len(notes.acked))
			if lost := notes.lost(a); len(lost) > 0 || (from == to) != (end.Phase == holdfast.MoveDone) || !strings.HasPrefix(from.Output("sha256sum", world(from)), sum) {
				t.Fatalf("the volume is on %s, and lacks %d notes or has another world", from.Name, len(lost))
			}
			expectMembers(t, a.Node, 3)
		}
	}
}

// awaitMove returns the newest move once it has reached phase, or has failed.
func awaitMove(n *netlab.Node, phase holdfast.MovePhase) holdfast.Move {
	n.T.Helper()
	client := api.Dial(n.Socket())
	defer client.Close()
	order := []holdfast.MovePhase{holdfast.MoveCopying, holdfast.MoveStopping, holdfast.MoveFinishing, holdfast.MoveDone, holdfast.MoveFailed}
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(time.Millisecond) { // some phases are short
		moves, err := client.Moves(n.T.Context())
		slices.SortFunc(moves, func(a, b holdfast.Move) int { return b.Started.Compare(a.Started) })
		if len(moves) > 0 && slices.Index(order, moves[0].Phase) >= slices.Index(order, phase) {
			return moves[0]
		}
		if time.Now().After(deadline) {
			n.T.Fatalf("no move is %s: %+v, %v", phase, moves, err)
		}
	}
}
