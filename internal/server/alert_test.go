package server_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func callAlerts(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	_, err := c.Alerts(ctx)
	check(t, err)
	var shown string
	for _, tt := range []struct {
		name, url string
		want      error
	}{
		{"ops", "https://u:s3cret@chat.test/s3cret", nil},
		{"ops", "https://chat.test/s3cret", holdfast.ErrConflict},
		{"https://chat.test/s3cret", "ops", holdfast.ErrInvalid},
		{"plain", "http://chat.test/s3cret", holdfast.ErrInvalid},
		{"file", "file:///s3cret", holdfast.ErrInvalid},
		{"two", "https://a.test/s3cret\nhttps://b.test", holdfast.ErrInvalid},
	} {
		w, err := c.AddWebhook(ctx, api.WebhookRequest{Name: tt.name, URL: tt.url})
		if shown += fmt.Sprint(w, err); !errors.Is(err, tt.want) {
			t.Errorf("add %s: %v", tt.name, err)
		}
	}
	shown += fmt.Sprint(c.Webhooks(ctx))
	check(t, c.RemoveWebhook(ctx, "ops"))
	if err := c.TestWebhook(ctx, "ops"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("test a removed webhook: %v", err)
	}
	for e, err := range c.Audit(ctx, api.AuditRequest{Tail: -1}) {
		shown += fmt.Sprint(e, err)
	}
	if strings.Contains(shown, "s3cret") || !strings.Contains(shown, "remove-webhook") {
		t.Errorf("the responses and the audit log are %s", shown)
	}
}

func TestAlertsByRole(t *testing.T) {
	w, ctx := newAccessFixture(t), t.Context()
	check(t, w.Config().State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.NodeHealth{Node: "n1", DiskLow: true})
		tx.Put(&holdfast.VolumeBinding{Volume: "blog_data", Node: "n1", Missing: true})
		return nil
	}))
	_, w.clients["metrics"] = w.Cluster.User(t, w.Client, api.UserRequest{Name: "metrics", Role: holdfast.RoleMetrics})
	for user, want := range map[string]int{"viewer": 2, "deployer": 2, "scoped": 1, "metrics": 0} {
		if got, err := w.clients[user].Alerts(ctx); len(got) != want {
			t.Errorf("%s sees %+v: %v", user, got, err)
		}
		if _, err := w.clients[user].Webhooks(ctx); !errors.Is(err, holdfast.ErrForbidden) {
			t.Errorf("%s lists webhooks: %v", user, err)
		}
	}
}
