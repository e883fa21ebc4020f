package api

import (
	"context"
	"iter"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Users lists the users.
func (c *Client) Users(ctx context.Context) ([]User, error) {
	return get[[]User](ctx, c, call{method: http.MethodGet, path: apiPath("users")})
}

// AddUser creates a user and issues a certificate. It returns ErrConflict if the name is taken and r.Replace is not
// set.
func (c *Client) AddUser(ctx context.Context, r UserRequest) (UserGrant, error) {
	return get[UserGrant](ctx, c, call{method: http.MethodPost, path: apiPath("users"), json: r})
}

// SetUser changes a user's role or apps, effective from the user's next request.
func (c *Client) SetUser(ctx context.Context, name string, change UserChange) (User, error) {
	return get[User](ctx, c, call{method: http.MethodPatch, path: apiPath("users", name), json: change})
}

// RemoveUser removes a user and revokes the user's certificate.
func (c *Client) RemoveUser(ctx context.Context, name string) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("users", name)})
}

// Caller returns the identity and permissions of the client.
func (c *Client) Caller(ctx context.Context) (CallerView, error) {
	return get[CallerView](ctx, c, call{method: http.MethodGet, path: apiPath("caller")})
}

// RenewCertificate issues a new certificate for the caller's current key. The request is a DER certificate signing
// request.
func (c *Client) RenewCertificate(ctx context.Context, request []byte) (UserGrant, error) {
	return get[UserGrant](ctx, c, call{method: http.MethodPost, path: apiPath("caller", "certificate"), json: map[string][]byte{"request": request}})
}

// AuditRequest selects entries of the audit log.
type AuditRequest struct {
	App    string
	Since  time.Time
	Tail   int // newest existing entries; negative means all
	Follow bool
}

// Audit yields entries of the audit log, oldest first.
func (c *Client) Audit(ctx context.Context, r AuditRequest) iter.Seq2[holdfast.AuditEntry, error] {
	q := values("app", r.App, "follow", flag(r.Follow), "tail", strconv.Itoa(r.Tail), "since", timeText(r.Since))
	return stream[holdfast.AuditEntry](ctx, c, call{method: http.MethodGet, path: apiPath("audit"), query: q})
}
