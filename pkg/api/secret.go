package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// SecretRequest creates or updates an external secret or config. An update keeps what it omits.
type SecretRequest struct {
	Data []byte   `json:"data,omitempty" doc:"Stored encrypted, and never returned"`
	Apps []string `json:"apps,omitempty" doc:"Apps that may mount it; defaults to those that the caller is limited to"`
}

// SecretView is an external secret or config without its content.
type SecretView struct {
	Name     string    `json:"name"`
	Config   bool      `json:"config,omitempty"`
	Apps     []string  `json:"apps,omitempty" doc:"Apps that may mount it; if empty, any that a user with access to all apps deploys"`
	Updated  time.Time `json:"updated"`
	UsedBy   []string  `json:"usedBy,omitempty" doc:"Services that mount it, as app/service"`
	Outdated []string  `json:"outdated,omitempty" doc:"Those of them that have earlier content until they are deployed again"`
}

// Secrets lists the external secrets and configs.
func (c *Client) Secrets(ctx context.Context) ([]SecretView, error) {
	return get[[]SecretView](ctx, c, call{method: http.MethodGet, path: apiPath("secrets")})
}

// CreateSecret creates an external secret or config. It returns ErrConflict if the name is taken.
func (c *Client) CreateSecret(ctx context.Context, name string, config bool, r SecretRequest) (Changes, error) {
	return c.changeSecret(ctx, http.MethodPost, name, config, r)
}

// UpdateSecret changes an external secret or config. Services get the new content when they are next deployed.
func (c *Client) UpdateSecret(ctx context.Context, name string, config bool, r SecretRequest) (Changes, error) {
	return c.changeSecret(ctx, http.MethodPatch, name, config, r)
}

// RemoveSecret removes an external secret or config. It returns ErrConflict if a service mounts it.
func (c *Client) RemoveSecret(ctx context.Context, name string, config bool) (Changes, error) {
	return c.changeSecret(ctx, http.MethodDelete, name, config, nil)
}

func (c *Client) changeSecret(ctx context.Context, method, name string, config bool, body any) (Changes, error) {
	query := url.Values{"config": {strconv.FormatBool(config)}}
	return get[Changes](ctx, c, call{method: method, path: apiPath("secrets", name), query: query, json: body})
}
