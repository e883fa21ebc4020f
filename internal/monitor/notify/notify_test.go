package notify

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rig is a store whose commits can fail, and the receivers of its webhooks.
type rig struct {
	store.KV
	t                        *testing.T
	state                    *store.Store
	frozen, freezeNext, hang atomic.Bool // commits fail; they fail from the next message on; the host "slow" does not respond

	mu  sync.Mutex
	got map[string][]holdfast.Notification // by host
}

func newRig(t *testing.T) *rig {
	r := &rig{KV: mem.New(), t: t, got: map[string][]holdfast.Notification{}}
	var err error
	if r.state, err = store.Open(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	r.put(&holdfast.Node{ID: "a", Name: "n1"})
	r.put(&holdfast.Webhook{Name: "ops", URL: "https://ops/s3cret"})
	return r
}

func (r *rig) Commit(ctx context.Context, conditions []store.Condition, ops []store.Op) (int64, error) {
	if r.frozen.Load() {
		return 0, recovery.ErrNoQuorum
	}
	return r.KV.Commit(ctx, conditions, ops)
}

func (r *rig) RoundTrip(req *http.Request) (*http.Response, error) {
	switch {
	case req.Host == "slow" && r.hang.Load():
		<-req.Context().Done()
		return nil, req.Context().Err()
	case req.Host == "broken":
		return nil, errors.New("cannot reach " + req.URL.String())
	case req.Host == "moved":
		return &http.Response{StatusCode: http.StatusTemporaryRedirect, Header: http.Header{"Location": {"https://ops/"}}, Body: http.NoBody}, nil
	case r.freezeNext.Swap(false):
		r.frozen.Store(true)
	}
	var m api.WebhookMessage
	err := json.NewDecoder(req.Body).Decode(&m)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got[req.Host] = append(r.got[req.Host], m.Alerts...)
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, err
}

func (r *rig) put(record any) {
	if err := r.state.Update(r.t.Context(), func(_ *store.Snapshot, tx *store.Tx) error { tx.Put(record); return nil }); err != nil {
		r.t.Fatal(err)
	}
}

var discard = slog.New(slog.DiscardHandler)

// run runs a new process for d.
func (r *rig) run(s Source, d time.Duration) {
	ctx, cancel := context.WithTimeout(r.t.Context(), d+every/2)
	defer cancel()
	_ = Notifier{Transport: r, Log: discard}.Run(ctx, s)
}

func (r *rig) lead() { r.run(Leader{r.state, func() bool { return true }}, 5*time.Minute) }

// expect checks and returns what host has received since the last call.
func (r *rig) expect(host, want string) []holdfast.Notification {
	r.t.Helper()
	var words []string
	for _, n := range r.got[host] {
		words = append(words, n.Name+" "+string(n.Status))
	}
	if got := strings.Join(words, ", "); got != want {
		r.t.Fatalf("%s received %q, want %q", host, got, want)
	}
	defer delete(r.got, host)
	return r.got[host]
}

func TestOnlyACrashBetweenSendAndRecordRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.put(&holdfast.NodeStatus{Node: "a", Liveness: holdfast.Dead})
		r.run(Leader{r.state, func() bool { return false }}, time.Minute)
		r.expect("ops", "")
		r.freezeNext.Store(true)
		r.lead()
		first := r.expect("ops", "NodeDead firing")[0]
		r.frozen.Store(false)
		r.lead()
		r.lead()
		r.put(&holdfast.NodeStatus{Node: "a"})
		r.lead()
		for _, n := range r.expect("ops", "NodeDead firing, NodeDead resolved") {
			if n.ID != first.ID {
				t.Errorf("the ID changed from %s to %s", first.ID, n.ID)
			}
		}
	})
}

func TestADeadReceiverIsReportedAndCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.hang.Store(true)
		r.put(&holdfast.Webhook{Name: "first", URL: "https://slow/s3cret"})
		r.put(&holdfast.NodeStatus{Node: "a", Liveness: holdfast.Dead})
		r.run(Leader{r.state, func() bool { return true }}, every)
		r.expect("ops", "NodeDead firing")
		r.put(&holdfast.NodeStatus{Node: "a"})
		time.AfterFunc(2*time.Minute, func() { r.hang.Store(false) })
		r.lead()
		r.expect("ops", "NodeDead resolved, WebhookFailing firing, WebhookFailing resolved")
		r.expect("slow", "NodeDead firing, NodeDead resolved")
	})
}

func TestQuorum(t *testing.T) {
	const both = "QuorumLost firing, QuorumLost resolved"
	type peers = map[string]recovery.PeerStatus
	for name, tt := range map[string]struct {
		lasts time.Duration
		peers peers
		want  string
	}{
		"only survivor":   {time.Minute, nil, both},
		"first survivor":  {time.Minute, peers{"a-worker": {}, "c": {}}, both},
		"second survivor": {time.Minute, peers{"a": {}}, ""},
		"partitioned":     {time.Minute, peers{"c": {Quorum: true}}, ""},
		"election":        {5 * time.Second, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, file := newRig(t), filepath.Join(t.TempDir(), "outboxes")
				r.put(&holdfast.NodeStatus{Node: "a", Role: holdfast.RoleMember})
				r.put(&holdfast.NodeStatus{Node: "c", Role: holdfast.RoleMember})
				r.frozen.Store(true)
				for _, stale := range []bool{true, true, false, false} { // the agent restarts each time
					began := time.Now()
					r.run(&Quorum{
						Node: "b", Snapshot: r.state.Snapshot, File: file, Log: discard, DisksFull: func() (time.Time, bool) { return began, false },
						Stale: func() (time.Time, bool) { return began, stale }, Peers: func(context.Context) peers { return tt.peers },
					}, tt.lasts)
				}
				r.expect("ops", tt.want)
				if text, _ := os.ReadFile(file); strings.Contains(string(text), "s3cret") {
					t.Errorf("the file has the URL: %s", text)
				}
			})
		})
	}
}

func TestFullDisksAreReportedByOneMember(t *testing.T) {
	for other, want := range map[string]string{"a": "", "c": "StateDisksFull firing, StateDisksFull resolved"} {
		synctest.Test(t, func(t *testing.T) {
			r, began := newRig(t), time.Now()
			r.frozen.Store(true)
			r.run(&Quorum{
				Node: "b", Snapshot: r.state.Snapshot, File: filepath.Join(t.TempDir(), "missing", "outboxes"), Log: discard,
				Stale:     func() (time.Time, bool) { return began, false },
				DisksFull: func() (time.Time, bool) { return began, time.Since(began) < time.Minute },
				Peers: func(context.Context) map[string]recovery.PeerStatus {
					return map[string]recovery.PeerStatus{other: {Quorum: true, DiskFull: true}}
				},
			}, 2*time.Minute)
			r.expect("ops", want)
		})
	}
}

func TestErrorsOmitTheURL(t *testing.T) {
	for _, url := range []string{"https://broken/s3cret", "https://moved/s3cret", "https://s3cret/%zz"} {
		if err := (Notifier{Transport: newRig(t)}).Test(t.Context(), url); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: %v", url, err)
		}
	}
}

func TestTextIsInert(t *testing.T) {
	const hostile = "<!channel> @here <https://evil|click>\n"
	text := Notifier{}.message([]holdfast.Notification{{Alert: holdfast.Alert{Summary: "`" + hostile, Advice: hostile}}}).Text
	if strings.ContainsAny(text, "<>") || strings.Contains(text, "@here") || strings.Count(text, "`") != 2 || strings.Count(text, "\n") != 2 {
		t.Errorf("the text is %q", text)
	}
}
