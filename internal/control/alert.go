package control

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// How long a capacity shortage or an unavailable signal must last before an alert is raised.
const (
	shortAfter      = 2 * time.Second
	unmeasuredAfter = 10 * time.Second
)

// alarm fires once when a condition has lasted long enough. It resets when the condition clears.
type alarm struct {
	since time.Time
	fired bool
}

// firing reports whether to raise the alert now. on is the current condition.
func (a *alarm) firing(now time.Time, on bool, after time.Duration) bool {
	if !on {
		*a = alarm{}
		return false
	}
	if a.since.IsZero() {
		a.since = now
	}
	if a.fired || now.Sub(a.since) < after {
		return false
	}
	a.fired = true
	return true
}

// shortage is the webhook's request body.
type shortage struct {
	App     string `json:"app"`
	Service string `json:"service"`
	Wanted  int    `json:"wanted"`
	Ready   int    `json:"ready"`
	Reason  string `json:"reason"`
}

// alert raises alerts for services that lack capacity or whose load is unknown.
func (s *scaler) alert(ctx context.Context, l *store.Leadership, snap *store.Snapshot) {
	now := s.now()
	for key, t := range s.services {
		svc, ok := snap.Services.Get(key)
		if !ok {
			continue
		}
		why := svc.Backoff.Reason
		if t.short.firing(now, t.ready < t.current && svc.Backoff.NoCapacity, shortAfter) {
			t.short.fired = s.recordEvent(ctx, l, plan.CapacityShortage(t.app, t.service, t.current-t.ready, why))
			if t.short.fired && t.policy.Webhook != "" {
				go s.callWebhook(ctx, clientOf(s.store, t.app), t.policy.Webhook, shortage{t.app, t.service, t.current, t.ready, why})
			}
		}
		if err := s.external.lastError(t); t.unmeasured.firing(now, err != nil, unmeasuredAfter) {
			t.unmeasured.fired = s.recordEvent(ctx, l, plan.Unmeasured(t.app, t.service, err.Error()))
		}
	}
}

// recordEvent writes an event and reports whether it succeeded.
func (s *scaler) recordEvent(ctx context.Context, l *store.Leadership, a plan.Action) bool {
	err := s.store.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		l.Fence(tx)
		plan.Apply(tx, []plan.Action{a})
		return nil
	})
	if err != nil {
		s.log.Warn(a.Text, slog.Any("err", err))
		return false
	}
	s.log.Warn(a.Text, slog.String("why", a.Reason))
	return true
}

// callWebhook posts a shortage, with up to three attempts.
func (s *scaler) callWebhook(ctx context.Context, client *http.Client, to string, what shortage) {
	defer client.CloseIdleConnections()
	var err error
	for _, wait := range [...]time.Duration{0, time.Second, 4 * time.Second} {
		if pause.For(ctx, wait) != nil {
			return
		}
		if err = post(ctx, client, to, what); err == nil {
			return
		}
	}
	s.log.Warn("call webhook", slog.String("service", store.ServiceKey(what.App, what.Service)), slog.Any("err", err))
}

// post sends what to a webhook. Errors include only the host, because the rest of a webhook URL is
// a secret.
func post(ctx context.Context, client *http.Client, to string, what shortage) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := json.Marshal(what)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, bytes.NewReader(body))
	if err != nil {
		return errors.New("invalid URL")
	}
	req.Close = true // no further requests follow
	req.Header.Set("Content-Type", "application/json")
	resp, err := client.Do(req)
	if address := (*url.Error)(nil); errors.As(err, &address) {
		err = address.Err
	}
	if err != nil {
		return fmt.Errorf("post to %s: %w", req.URL.Host, err)
	}
	resp.Body.Close()
	if resp.StatusCode >= 300 {
		return fmt.Errorf("post to %s: status %s", req.URL.Host, resp.Status)
	}
	return nil
}
