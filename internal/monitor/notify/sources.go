package notify

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const writeTimeout = 5 * time.Second

// Leader is the Source of the alerts in the cluster state. It is silent unless Leads reports true.
type Leader struct {
	State *store.Store
	Leads func() bool
}

func (l Leader) webhooks() (all []holdfast.Webhook) {
	if l.Leads() {
		for _, w := range l.State.Snapshot().Webhooks.All("") {
			all = append(all, *w)
		}
	}
	return all
}

func (l Leader) firing(context.Context) []holdfast.Alert {
	return alert.Firing(l.State.Snapshot(), time.Now())
}

func (l Leader) update(ctx context.Context, w holdfast.Webhook, change outboxChange) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	return l.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		// A former leader must not apply its old view of the alerts to its successor's outbox.
		if stored, ok := snap.Webhooks.Get(w.Name); ok && stored.Created.Equal(w.Created) && l.Leads() {
			var changed bool
			if w.Outbox, changed = change(stored.Outbox); changed {
				tx.Put(&w)
			}
		}
		return nil
	})
}

// QuorumPatience is how long a member must lack quorum before it reports that. Elections and agent restarts are shorter.
const QuorumPatience = 10 * time.Second

// Quorum is the Source of the alerts that cannot be stored: this member has no quorum, or the members' disks are full.
// It never writes to the cluster state.
type Quorum struct {
	Node      string                 // ID
	Snapshot  func() *store.Snapshot // the last known state
	Stale     func() (confirmed time.Time, stale bool)
	DisksFull func() (since time.Time, full bool)
	Peers     func(context.Context) map[string]recovery.PeerStatus // see recovery.AskPeers
	File      string                                               // keeps the outboxes across restarts; it has no URLs
	Log       *slog.Logger

	asked time.Time // when Peers was last called

	mu       sync.Mutex
	outboxes map[string]holdfast.Outbox // by outboxKey; nil until File is read
}

func outboxKey(w holdfast.Webhook) string {
	return w.Name + " " + w.Created.UTC().Format(time.RFC3339Nano)
}

func (q *Quorum) webhooks() (all []holdfast.Webhook) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.outboxes == nil {
		text, err := os.ReadFile(q.File)
		if err == nil {
			err = json.Unmarshal(text, &q.outboxes)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			q.Log.Warn("read the notifications of lost quorum", "err", err)
		}
	}
	current := map[string]holdfast.Outbox{}
	for _, stored := range q.Snapshot().Webhooks.All("") {
		w := *stored
		w.Outbox = q.outboxes[outboxKey(w)]
		all, current[outboxKey(w)] = append(all, w), w.Outbox
	}
	q.outboxes = current
	return all
}

func (q *Quorum) firing(ctx context.Context) []holdfast.Alert {
	since, stale := q.Stale()
	if !stale {
		return q.fullDisks(ctx)
	}
	if sent := q.sent(alert.QuorumLost); sent != nil {
		return sent
	}
	if time.Since(since) < QuorumPatience || time.Since(q.asked) < QuorumPatience {
		return nil
	}
	q.asked = time.Now()
	snap := q.Snapshot()
	for id, peer := range q.Peers(ctx) {
		// If a member has a quorum, its leader reports this node. Otherwise the first of the surviving members sends.
		if snap.NodeStatus(id).Role == holdfast.RoleMember && (peer.Quorum || id < q.Node) {
			return nil
		}
	}
	if _, still := q.Stale(); !still || ctx.Err() != nil {
		return nil
	}
	return []holdfast.Alert{alert.NoQuorum(snap.NodeName(q.Node), since)}
}

func (q *Quorum) fullDisks(ctx context.Context) []holdfast.Alert {
	since, full := q.DisksFull()
	if !full {
		return nil
	}
	if sent := q.sent(alert.StateDisksFull); sent != nil {
		return sent
	}
	if time.Since(q.asked) < QuorumPatience {
		return nil
	}
	q.asked = time.Now()
	for id, peer := range q.Peers(ctx) {
		if peer.Quorum && peer.DiskFull && id < q.Node { // the first of the members sends
			return nil
		}
	}
	return []holdfast.Alert{alert.DisksFull(since)}
}

// sent returns the named alert if this member has already reported it.
func (q *Quorum) sent(name string) []holdfast.Alert {
	for _, w := range q.webhooks() {
		for _, f := range w.Outbox.Firing {
			if f.Alert.Name == name {
				return []holdfast.Alert{f.Alert}
			}
		}
	}
	return nil
}

func (q *Quorum) update(_ context.Context, w holdfast.Webhook, change outboxChange) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	next, changed := change(q.outboxes[outboxKey(w)])
	if !changed {
		return nil
	}
	q.outboxes[outboxKey(w)] = next
	text, err := json.Marshal(q.outboxes)
	if err == nil {
		err = durable.Write(q.File, text)
	}
	if err != nil { // delivery continues from memory: a full disk may be why quorum was lost
		q.Log.Warn("save the notifications of lost quorum", "err", err)
	}
	return nil
}
