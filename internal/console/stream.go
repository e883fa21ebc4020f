package console

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"github.com/holdfast/holdfast/pkg/api"
)

// Endless responses travel over WebSockets, because a browser's windows share six HTTP connections.

// streamRequest is the browser's only message on a stream.
type streamRequest struct {
	Token      string
	App, Query string // select logs; without App, the stream is the overview
	Elsewhere  bool   // the last overview came from a node without quorum
}

// accept accepts a WebSocket and decodes its first message, which has the token because a WebSocket cannot send headers. It returns
// nil if that fails.
func accept(w http.ResponseWriter, r *http.Request, hello any) *websocket.Conn {
	conn, err := websocket.Accept(w, r, nil)
	if err != nil {
		return nil // Accept has responded
	}
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	if wsjson.Read(ctx, conn, hello) != nil {
		_ = conn.CloseNow()
		return nil
	}
	return conn
}

// stream sends the API's JSON lines as binary messages. A failure is a last line, as in the API.
func (c *Console) stream(w http.ResponseWriter, r *http.Request) {
	var request streamRequest
	conn := accept(w, r, &request)
	if conn == nil {
		return
	}
	open := conn.CloseRead(r.Context())
	out := websocket.NetConn(open, conn, websocket.MessageBinary)
	defer out.Close()
	problem := notLoggedIn
	c.logins.during(open, request.Token, func(ctx context.Context) { problem = c.relay(ctx, request, out) })
	if problem != nil {
		_ = json.NewEncoder(out).Encode(map[string]any{"error": problem})
	}
}

// relay copies a stream of the API to out. It returns why the stream could not start, or nil.
func (c *Console) relay(ctx context.Context, request streamRequest, out io.Writer) *api.ErrorResponse {
	path := "/v1/apps/" + url.PathEscape(request.App) + "/logs?" + request.Query
	if request.App == "" {
		if path = "/v1/overview"; request.Elsewhere && c.cfg.SkipNode != nil {
			c.cfg.SkipNode()
		}
		c.cfg.Client.Close() // the page reconnects after a failure, when idle connections may lead to a dead node
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent"+path, nil)
	if err != nil {
		return api.NewErrorResponse(err)
	}
	response, err := c.cfg.Client.RoundTrip(r)
	if err != nil {
		return api.NewErrorResponse(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		problem := &api.ErrorResponse{Detail: response.Status}
		_ = json.NewDecoder(response.Body).Decode(problem)
		return problem
	}
	_, _ = io.Copy(out, response.Body) // the page treats every end as a lost connection
	return nil
}
