// Package notify delivers alerts to webhooks, at least once and in order. The leader delivers those of the cluster state, and
// keeps the outboxes there. A member delivers the loss of quorum, and keeps those outboxes in a file. Package plan/alert decides
// what to send.
package notify

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	every    = time.Second // between evaluations, and between messages to one webhook, as Slack requires
	maxRetry = time.Minute
	maxBatch = 10 // notifications in one message
)

// Notifier sends messages to webhooks.
type Notifier struct {
	Cluster   string            // ID
	Transport http.RoundTripper // default http.DefaultTransport
	Log       *slog.Logger
}

// Source provides alerts and stores their outboxes. It is a Leader or a *Quorum.
type Source interface {
	// webhooks returns none while this node must not send.
	webhooks() []holdfast.Webhook
	firing(ctx context.Context) []holdfast.Alert
	// update stores the result of change if that reports a difference, and the webhook still exists.
	update(ctx context.Context, w holdfast.Webhook, change outboxChange) error
}

type outboxChange func(holdfast.Outbox) (holdfast.Outbox, bool)

// Run delivers the alerts of s until ctx is done. A slow webhook does not delay the others.
func (n Notifier) Run(ctx context.Context, s Source) error {
	var (
		tracker alert.Tracker
		senders sync.WaitGroup
		busy    sync.Map // by webhook name
	)
	defer senders.Wait()
	for pause.For(ctx, pause.Aligned(every)) == nil {
		webhooks := s.webhooks()
		if len(webhooks) == 0 {
			tracker = alert.Tracker{}
			continue
		}
		tracker.Observe(s.firing(ctx), time.Now())
		for _, w := range webhooks {
			err := s.update(ctx, w, func(o holdfast.Outbox) (holdfast.Outbox, bool) { return tracker.Enqueue(w.Name, o) })
			if err != nil && ctx.Err() == nil {
				n.Log.Warn("queue notifications", "webhook", w.Name, "err", err)
			}
			if _, running := busy.LoadOrStore(w.Name, true); !running {
				senders.Go(func() {
					defer busy.Delete(w.Name)
					n.drain(ctx, s, w.Name)
				})
			}
		}
	}
	return context.Cause(ctx)
}

// drain sends a webhook's queue until it is empty, or no longer this node's to send.
func (n Notifier) drain(ctx context.Context, s Source, name string) {
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; {
		all := s.webhooks()
		i := slices.IndexFunc(all, func(w holdfast.Webhook) bool { return w.Name == name })
		if i < 0 || len(all[i].Outbox.Queue) == 0 {
			return
		}
		w := all[i]
		batch := w.Outbox.Queue[:min(len(w.Outbox.Queue), maxBatch)]
		err := n.post(ctx, w.URL, n.message(batch))
		record := func(o holdfast.Outbox) (holdfast.Outbox, bool) { return alert.Delivered(o, batch, time.Now()), true }
		switch {
		case err == nil:
			wait = every
		case ctx.Err() != nil:
			return
		default:
			wait = min(max(2*wait, every), maxRetry)
			n.Log.Warn("notify a webhook", "webhook", name, "err", err, "again", wait)
			record = func(o holdfast.Outbox) (holdfast.Outbox, bool) {
				was := o.Error
				o.Error = err.Error()
				return o, o.Error != was
			}
		}
		// Only the record is retried, so that an unavailable store does not repeat the message.
		for s.update(ctx, w, record) != nil {
			if pause.For(ctx, every) != nil {
				return
			}
		}
	}
}
