package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Sessions returns the status of the session keyspaces on the agent's node.
func (c *Client) Sessions(ctx context.Context) ([]holdfast.SessionStatus, error) {
	return get[[]holdfast.SessionStatus](ctx, c, call{method: http.MethodGet, path: apiPath("sessions")})
}

func sessionsAt(app, service string, more ...string) string {
	return apiPath(append([]string{"apps", app, "services", service, "sessions"}, more...)...)
}

// ServiceSessions lists up to limit sessions of a service. A non-empty replica selects the sessions that it owns. Owned
// sessions are ordered by expiry, starting at from. It returns ErrUnsupported if the service has no session store.
func (c *Client) ServiceSessions(ctx context.Context, app, service, replica string, from time.Time, limit int) ([]SessionView, error) {
	query := values("owner", replica, "limit", strconv.Itoa(limit), "from", timeText(from))
	return get[[]SessionView](ctx, c, call{method: http.MethodGet, path: sessionsAt(app, service), query: query})
}

// Session returns one session with its state, or ErrNotFound. A shared session has one entry for each database that
// contains the key.
func (c *Client) Session(ctx context.Context, app, service, name string) ([]SessionView, error) {
	return get[[]SessionView](ctx, c, call{
		method: http.MethodGet, path: sessionsAt(app, service, "one"), query: url.Values{"name": {name}},
	})
}

// MoveSession transfers an owned session to the replica to or, if that is empty, to the replica with the fewest
// sessions. It returns ErrNotFound for an unknown session, and ErrConflict if there is no other replica.
func (c *Client) MoveSession(ctx context.Context, app, service, session, to string) (SessionView, error) {
	return get[SessionView](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "move"), json: map[string]string{"session": session, "to": to},
	})
}

// DrainSessions transfers all sessions of a replica to other replicas. The replica gets no new sessions until a call
// with undo. It returns ErrConflict if there is no other replica.
func (c *Client) DrainSessions(ctx context.Context, app, service, replica string, undo bool) (Drained, error) {
	return get[Drained](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "drain"), json: map[string]any{"replica": replica, "undo": undo},
	})
}

// ExportSessions returns a dump of a service's sessions. The caller closes it. A dump that lacks its final line is
// incomplete.
func (c *Client) ExportSessions(ctx context.Context, app, service string) (io.ReadCloser, error) {
	return c.download(ctx, call{method: http.MethodGet, path: sessionsAt(app, service, "export")})
}

// ImportSessions loads a dump into a service's sessions. With replace it overwrites existing sessions.
func (c *Client) ImportSessions(ctx context.Context, app, service string, dump io.Reader, replace bool) (Imported, error) {
	return get[Imported](ctx, c, call{
		method: http.MethodPost, path: sessionsAt(app, service, "import"), query: values("replace", flag(replace)), raw: dump, rawType: ContentTypeSessionDump,
	})
}
