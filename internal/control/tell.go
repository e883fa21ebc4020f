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

// For how long there must have been too few replicas, or must a signal not have been known, until people are told.
const (
	shortAfter      = 2 * time.Second
	unmeasuredAfter = 10 * time.Second
)

// alarm is what people are told of once it has lasted, and again when it was over and came back.
type alarm struct {
	since time.Time
	told  bool
}

// rings reports whether to tell now. on says whether it is so.
func (a *alarm) rings(now time.Time, on bool, after time.Duration) bool {
	if !on {
		*a = alarm{}
		return false
	}
	if a.since.IsZero() {
		a.since = now
	}
	if a.told || now.Sub(a.since) < after {
		return false
	}
	a.told = true
	return true
}

// shortage is what a webhook is sent.
type shortage struct {
	App     string `json:"app"`
	Service string `json:"service"`
	Wanted  int    `json:"wanted"`
	Ready   int    `json:"ready"`
	Reason  string `json:"reason"`
}

// tell tells of services that have wanted more replicas than there is room for, and of those whose load is not known.
func (s *scaler) tell(ctx context.Context, l *store.Leadership, snap *store.Snapshot) {
	now := s.now()
	for key, t := range s.services {
		svc, ok := snap.Services.Get(key)
		if !ok {
			continue
		}
		why := svc.Backoff.Reason
		if t.short.rings(now, t.ready < t.current && svc.Backoff.NoRoom, shortAfter) {
			t.short.told = s.note(ctx, l, plan.Short(t.app, t.service, t.current-t.ready, why))
			if t.short.told && t.policy.Webhook != "" {
				go s.callWebhook(ctx, clientOf(s.store, t.app), t.policy.Webhook, shortage{t.app, t.service, t.current, t.ready, why})
			}
		}
		if err := s.outside.trouble(t); t.unmeasured.rings(now, err != nil, unmeasuredAfter) {
			t.unmeasured.told = s.note(ctx, l, plan.Unmeasured(t.app, t.service, err.Error()))
		}
	}
}

// note writes an event, and reports whether that worked.
func (s *scaler) note(ctx context.Context, l *store.Leadership, a plan.Action) bool {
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

// callWebhook posts what is short, three times at most.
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

// post sends what to a webhook. Its errors name the host alone: the rest of such an address is a secret.
func post(ctx context.Context, client *http.Client, to string, what shortage) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	body, err := json.Marshal(what)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, to, bytes.NewReader(body))
	if err != nil {
		return errors.New("the url is none")
	}
	req.Close = true // there is nothing more to say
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
		return fmt.Errorf("post to %s: it answers %s", req.URL.Host, resp.Status)
	}
	return nil
}
