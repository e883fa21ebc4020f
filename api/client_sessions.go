package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/holdfast/holdfast"
)

// Sessions returns what the node that answers keeps of services' sessions.
func (c *Client) Sessions(ctx context.Context) ([]holdfast.SessionStatus, error) {
	return get[[]holdfast.SessionStatus](ctx, c, call{method: http.MethodGet, path: at("sessions")})
}

func sessionsAt(app, service string, more ...string) string {
	return at(append([]string{"apps", app, "services", service, "sessions"}, more...)...)
}

// ServiceSessions returns a service's sessions, limit at most: those that a replica owns, or all for "". Owned ones come
// by when they die, from the first on that dies at from or later. ErrUnsupported when no store has them.
func (c *Client) ServiceSessions(ctx context.Context, app, service, replica string, from time.Time, limit int) ([]SessionView, error) {
	query := values("owner", replica, "limit", strconv.Itoa(limit), "from", timeText(from))
	return get[[]SessionView](ctx, c, call{method: http.MethodGet, path: sessionsAt(app, service), query: query})
}

// Session returns one session with its state; a shared one once for each database that has the key. ErrNotFound.
func (c *Client) Session(ctx context.Context, app, service, name string) ([]SessionView, error) {
	return get[[]SessionView](ctx, c, call{
		method: http.MethodGet, path: sessionsAt(app, service, "one"), query: url.Values{"name": {name}},
	})
}

// MoveSession gives an owned session to a replica, or for "" to the one with the fewest. ErrNotFound; ErrConflict when
// there is no other replica.
func (c *Client) MoveSession(ctx context.Context, app, service, session, to string) (SessionView, error) {
	return get[SessionView](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "move"), json: map[string]string{"session": session, "to": to},
	})
}

// DrainSessions gives all sessions that a replica owns to others; it gets no new ones from then on, until it is called with
// undo. ErrConflict when there is no other replica.
func (c *Client) DrainSessions(ctx context.Context, app, service, replica string, undo bool) (Drained, error) {
	return get[Drained](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "drain"), json: map[string]any{"replica": replica, "undo": undo},
	})
}

// ExportSessions returns a dump of a service's sessions, which the caller closes. It is whole if ownership.CheckDump says so.
func (c *Client) ExportSessions(ctx context.Context, app, service string) (io.ReadCloser, error) {
	resp, err := c.do(ctx, call{method: http.MethodGet, path: sessionsAt(app, service, "export")})
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// ImportSessions reads a dump into a service's sessions; with replace also over those that are there.
func (c *Client) ImportSessions(ctx context.Context, app, service string, dump io.Reader, replace bool) (Imported, error) {
	return get[Imported](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "import"), query: values("replace", flag(replace)), raw: dump, rawType: ContentTypeSessionDump,
	})
}
