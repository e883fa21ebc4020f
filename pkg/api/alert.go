package api

import (
	"context"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Paths that Prometheus requests.
const (
	MetricsPath        = "/v1/metrics"
	MetricsTargetsPath = "/v1/metrics/targets"
)

// MetricsTarget is a node in the format of Prometheus' HTTP service discovery.
type MetricsTarget struct {
	Targets []string          `json:"targets" doc:"The node's address as host:port"`
	Labels  map[string]string `json:"labels"`
}

// WebhookRequest is a request to add a webhook.
type WebhookRequest struct {
	Name      string `json:"name"`
	URL       string `json:"url" doc:"Stored encrypted, and never returned"`
	AllowHTTP bool   `json:"allowHttp,omitempty" doc:"Accept a URL without TLS"`
}

// WebhookView is a webhook without its URL.
type WebhookView struct {
	Name      string    `json:"name"`
	Host      string    `json:"host" doc:"Host of the URL"`
	Created   time.Time `json:"created"`
	Queued    int       `json:"queued" doc:"Notifications that wait for delivery"`
	Dropped   int       `json:"dropped" doc:"Notifications that did not fit in the queue"`
	Delivered time.Time `json:"delivered,omitzero" doc:"Time of the last delivery"`
	Error     string    `json:"error,omitempty" doc:"Why the last attempt failed"`
}

// WebhookMessage is the body of a request to a webhook.
type WebhookMessage struct {
	Text    string                  `json:"text"`    // Alerts in Slack's markup
	Cluster string                  `json:"cluster"` // ID
	Alerts  []holdfast.Notification `json:"alerts"`  // oldest first; empty in a test message
}

// Alerts lists the alerts that are firing, critical ones first.
func (c *Client) Alerts(ctx context.Context) ([]holdfast.Alert, error) {
	return get[[]holdfast.Alert](ctx, c, call{method: http.MethodGet, path: apiPath("alerts")})
}

// Webhooks lists the webhooks.
func (c *Client) Webhooks(ctx context.Context) ([]WebhookView, error) {
	return get[[]WebhookView](ctx, c, call{method: http.MethodGet, path: apiPath("webhooks")})
}

// AddWebhook adds a webhook. It returns ErrConflict if the name is taken.
func (c *Client) AddWebhook(ctx context.Context, r WebhookRequest) (WebhookView, error) {
	return get[WebhookView](ctx, c, call{method: http.MethodPost, path: apiPath("webhooks"), json: r})
}

// RemoveWebhook removes a webhook and discards its queue.
func (c *Client) RemoveWebhook(ctx context.Context, name string) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("webhooks", name)})
}

// TestWebhook makes the agent send a test message. It returns ErrConflict if the receiver does not accept it.
func (c *Client) TestWebhook(ctx context.Context, name string) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("webhooks", name, "test")})
}
