package server

import (
	"cmp"
	"context"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/alert"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	maxWebhooks   = 10
	maxWebhookURL = 2048
)

func (s *Server) routeAlerts() {
	const tag = "monitoring"
	handle(s, operation("GET /v1/alerts", "list-alerts", tag, "List the alerts that are firing, critical ones first"), s.listAlerts)
	handle(s, operation("GET "+api.MetricsTargetsPath, "metrics-targets", tag, "List the nodes for Prometheus' HTTP service discovery"), s.metricsTargets)
	handle(s, operation("GET /v1/webhooks", "list-webhooks", tag, "List the webhooks, without their URLs"), s.listWebhooks)
	handle(s, operation("POST /v1/webhooks", "add-webhook", tag, "Add a webhook"), s.addWebhook)
	handle(s, operation("DELETE /v1/webhooks/{webhook}", "remove-webhook", tag, "Remove a webhook"), s.removeWebhook)
	handle(s, operation("POST /v1/webhooks/{webhook}/test", "test-webhook", tag, "Send a test message to a webhook"), s.testWebhook)
}

type webhookPath struct {
	Webhook string `path:"webhook" maxLength:"63" doc:"Name of the webhook"`
}

type addWebhookInput struct{ Body api.WebhookRequest }

func (s *Server) listAlerts(ctx context.Context, _ *struct{}) ([]holdfast.Alert, error) {
	snap := s.cfg.State.Snapshot()
	alerts := s.firing(snap)
	if s.stale() != nil {
		confirmed, _ := s.cfg.Stale()
		alerts = slices.Insert(alerts, 0, alert.NoQuorum(snap.NodeName(s.cfg.Info().Node), confirmed))
	}
	return filterVisible(ctx, alerts, caller.seesAlert), nil
}

// firing returns the alerts of a node that has a quorum, critical ones first.
func (s *Server) firing(snap *store.Snapshot) []holdfast.Alert {
	alerts := alert.Firing(snap, s.cfg.Now())
	if since, full := s.disksFull(); full {
		return slices.Insert(alerts, 0, alert.DisksFull(since))
	}
	return alerts
}

// seesAlert reports whether an alert is about the caller's apps or about a node. Only unscoped callers see the others.
func (c caller) seesAlert(a holdfast.Alert) bool {
	return c.sees(a.App) || a.App == "" && a.Volume == "" && a.Object == ""
}

// metricsTargets includes dead nodes. All members give a node the same labels, so Prometheus merges their lists.
func (s *Server) metricsTargets(context.Context, *struct{}) ([]api.MetricsTarget, error) {
	snap, clusterID, out := s.cfg.State.Snapshot(), s.cfg.Cluster().ID, []api.MetricsTarget{}
	for id, n := range snap.Nodes.All("") {
		if n.Port != 0 && !snap.Removed(id) {
			out = append(out, api.MetricsTarget{
				Targets: []string{netip.AddrPortFrom(n.Address, n.Port).String()},
				Labels:  map[string]string{"instance": n.Name, "cluster": clusterID, "role": string(cmp.Or(snap.NodeStatus(id).Role, holdfast.RoleMember))},
			})
		}
	}
	return out, nil
}

// holds returns ErrUnavailable on a worker, whose view of the state omits these records.
func (s *Server) holds(records string) error {
	if in := s.cfg.Cluster(); in.ID != "" && !in.Member {
		return holdfast.Errorf(holdfast.ErrUnavailable, "this node is a worker and has no %s: run the command on a member (holdfast node ls)", records)
	}
	return nil
}

func viewWebhook(w *holdfast.Webhook) api.WebhookView {
	o := w.Outbox
	v := api.WebhookView{Name: w.Name, Created: w.Created, Queued: len(o.Queue), Dropped: o.Dropped, Delivered: o.Delivered, Error: o.Error}
	if u, err := url.Parse(w.URL); err == nil {
		v.Host = u.Host
	}
	return v
}

func (s *Server) listWebhooks(context.Context, *struct{}) ([]api.WebhookView, error) {
	out := []api.WebhookView{}
	for _, w := range s.cfg.State.Snapshot().Webhooks.All("") {
		out = append(out, viewWebhook(w))
	}
	return out, s.holds("webhooks")
}

// checkWebhook returns ErrInvalid without quoting the request. An invalid name may be a misplaced URL.
func checkWebhook(r api.WebhookRequest) error {
	switch u, err := url.Parse(r.URL); {
	case !cluster.ValidName(r.Name):
		return holdfast.Errorf(holdfast.ErrInvalid, "webhook name: want letters, digits and . _ @ -, at most 63")
	case err != nil, len(r.URL) > maxWebhookURL, strings.Contains(r.URL, " "), u.Hostname() == "", u.Scheme != "https" && u.Scheme != "http":
		return holdfast.Errorf(holdfast.ErrInvalid, "webhook %s: want one URL like https://HOST/PATH, of at most %d bytes", r.Name, maxWebhookURL)
	case u.Scheme == "http" && !r.AllowHTTP:
		return holdfast.Errorf(holdfast.ErrInvalid, "webhook %s: the URL and the alerts would be sent unencrypted: use https, or --allow-http", r.Name)
	}
	return nil
}

func (s *Server) addWebhook(ctx context.Context, in *addWebhookInput) (api.WebhookView, error) {
	if err := checkWebhook(in.Body); err != nil {
		return api.WebhookView{}, err
	}
	w := &holdfast.Webhook{Name: in.Body.Name, URL: in.Body.URL, Created: s.cfg.Now()}
	auditFrom(ctx).setObject(w.Name)
	return viewWebhook(w), s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if _, taken := snap.Webhooks.Get(w.Name); taken {
			return holdfast.Errorf(holdfast.ErrConflict, "webhook %s already exists: run `holdfast cluster alerts webhook rm %s` first", w.Name, w.Name)
		}
		if snap.Webhooks.Len() >= maxWebhooks {
			return holdfast.Errorf(holdfast.ErrConflict, "a cluster can have at most %d webhooks", maxWebhooks)
		}
		if self, ok := snap.Nodes.Get(s.cfg.Info().Node); ok {
			for id, n := range snap.Nodes.All("") { // a member that predates webhooks would pass the URL to workers
				if snap.NodeStatus(id).Role == holdfast.RoleMember && !snap.Removed(id) && n.Version != self.Version {
					return holdfast.Errorf(holdfast.ErrConflict, "member %s runs another version: finish `holdfast cluster upgrade` first", n.Name)
				}
			}
		}
		tx.Put(w)
		return s.holds("webhooks")
	})
}

func (s *Server) findWebhook(ctx context.Context, snap *store.Snapshot, name string) (*holdfast.Webhook, error) {
	if err := s.holds("webhooks"); err != nil {
		return nil, err
	}
	w, ok := snap.Webhooks.Get(name)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no webhook has that name; `holdfast cluster alerts webhook ls` lists them")
	}
	auditFrom(ctx).setObject(name)
	return w, nil
}

func (s *Server) removeWebhook(ctx context.Context, in *webhookPath) (none, error) {
	return none{}, s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		w, err := s.findWebhook(ctx, snap, in.Webhook)
		if err == nil {
			tx.Delete(w)
		}
		return err
	})
}

func (s *Server) testWebhook(ctx context.Context, in *webhookPath) (none, error) {
	w, err := s.findWebhook(ctx, s.cfg.State.Snapshot(), in.Webhook)
	if err != nil {
		return none{}, err
	}
	if s.cfg.TestWebhook == nil {
		return none{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent does not send notifications")
	}
	if err := s.cfg.TestWebhook(ctx, w.URL); err != nil {
		return none{}, holdfast.Errorf(holdfast.ErrConflict, "test webhook %s: %v", w.Name, err)
	}
	return none{}, nil
}
