package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Client calls the API of one agent. It is safe for concurrent use.
//
// Errors keep the kind that they had in the agent, so test them with errors.Is against holdfast.ErrNotFound and the
// other kinds. Any method returns holdfast.ErrUnavailable if the agent cannot be reached, and holdfast.ErrForbidden if
// the caller lacks permission.
//
// Methods that return an iterator send their request when iteration starts, and close the connection when it stops. An
// error is always the last value yielded.
type Client struct {
	socket string
	dial   func(context.Context) (net.Conn, error)
	http   *http.Client

	onStale     func(Stale)
	onDisksFull func()
}

// Dial returns a client for the agent that listens on a Unix socket. It connects on first use.
func Dial(socket string) *Client {
	return NewClient(socket, func(ctx context.Context) (net.Conn, error) { return connect(ctx, socket) })
}

// NewClient returns a client that opens connections with dial. The string where names the agent in messages. It
// connects on first use.
func NewClient(where string, dial func(context.Context) (net.Conn, error)) *Client {
	c := &Client{socket: where, dial: dial}
	c.http = &http.Client{Transport: &http.Transport{
		DialContext:           func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		ExpectContinueTimeout: continueTimeout,
	}}
	return c
}

// Socket returns the socket path given to Dial, or the name given to NewClient.
func (c *Client) Socket() string { return c.socket }

// continueTimeout is how long an upload waits for the 100 Continue response.
const continueTimeout = 2 * time.Second

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

func connect(ctx context.Context, socket string) (net.Conn, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", socket)
	switch {
	case err == nil:
		return conn, nil
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "no agent is listening on %s", socket)
	case errors.Is(err, fs.ErrPermission):
		return nil, permissionError(socket, currentLogin())
	}
	return nil, holdfast.Errorf(holdfast.ErrUnavailable, "connect to the agent: %w", err)
}

// call describes one request.
type call struct {
	method, path string
	query        url.Values
	json         any       // body as JSON, or
	raw          io.Reader // body as bytes
	rawType      string
}

func (k call) request(ctx context.Context) (*http.Request, error) {
	target := "http://agent" + k.path
	if q := k.query.Encode(); q != "" {
		target += "?" + q
	}
	reader, contentType := k.raw, k.rawType
	if k.json != nil {
		text, err := json.Marshal(k.json)
		if err != nil {
			return nil, fmt.Errorf("encode request: %w", err)
		}
		reader, contentType = bytes.NewReader(text), "application/json"
	}
	req, err := http.NewRequestWithContext(ctx, k.method, target, reader)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	if k.raw != nil {
		req.Header.Set("Expect", "100-continue") // lets the server refuse before the whole body is sent
	}
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	return req, nil
}

// do sends k and returns the response if its status is below 400. The caller closes the body.
func (c *Client) do(ctx context.Context, k call) (*http.Response, error) {
	req, err := k.request(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, transportError(err)
	}
	c.noteStale(resp.Header)
	if resp.StatusCode < 400 {
		return resp, nil
	}
	return nil, readError(resp)
}

// readError returns the error in a response with status 400 or above, and closes its body.
func readError(resp *http.Response) error {
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return transportError(err)
	}
	return responseError(resp, text)
}

// transportError strips net/url's prefix from err, and makes it ErrUnavailable if it has no kind.
func transportError(err error) error {
	// A rejected client certificate surfaces on the first read, wrapped in net/http's own text.
	for e := err; e != nil; e = errors.Unwrap(e) {
		if errors.Unwrap(e) == holdfast.ErrForbidden { //nolint:errorlint // looks for the direct wrapper
			return e
		}
	}
	var u *url.Error
	if errors.As(err, &u) {
		err = u.Err
	}
	if holdfast.KindOf(err) != nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "talk to the agent: %w", err)
}

// get sends k and decodes the JSON response.
func get[T any](ctx context.Context, c *Client, k call) (T, error) {
	var out T
	resp, err := c.do(ctx, k)
	if err != nil {
		return out, err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&out); err != nil {
		return out, transportError(err)
	}
	return out, nil
}

// send sends k, whose response carries no data.
func (c *Client) send(ctx context.Context, k call) error {
	_, err := get[struct{}](ctx, c, k)
	return err
}

// download sends k and returns the response's body. The caller closes it.
func (c *Client) download(ctx context.Context, k call) (io.ReadCloser, error) {
	resp, err := c.do(ctx, k)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// stream sends k and yields each line of the response. It closes the connection when iteration stops.
func stream[T any](ctx context.Context, c *Client, k call) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		resp, err := c.do(ctx, k)
		if err != nil {
			var zero T
			yield(zero, err)
			return
		}
		defer resp.Body.Close()
		for v, err := range readStream[T](resp.Body) {
			if err != nil {
				err = streamError(ctx, err)
			}
			if !yield(v, err) {
				return
			}
		}
	}
}

func streamError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return transportError(err)
}

// values builds a query from name-value pairs. It omits empty values.
func values(pairs ...string) url.Values {
	q := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			q.Set(pairs[i], pairs[i+1])
		}
	}
	return q
}

func flag(on bool) string {
	if !on {
		return ""
	}
	return strconv.FormatBool(on)
}

func apiPath(parts ...string) string {
	path := "/v1"
	for _, p := range parts {
		path += "/" + url.PathEscape(p)
	}
	return path
}

// OnStale registers f to be called for each response from a node without quorum, possibly concurrently. Call it before
// the first request.
func (c *Client) OnStale(f func(Stale)) { c.onStale = f }

// OnDisksFull is like OnStale, for responses with DisksFullHeader.
func (c *Client) OnDisksFull(f func()) { c.onDisksFull = f }

func (c *Client) noteStale(h http.Header) {
	if h.Get(DisksFullHeader) != "" && c.onDisksFull != nil {
		c.onDisksFull()
	}
	if age, err := strconv.ParseInt(h.Get(StaleHeader), 10, 64); err == nil && c.onStale != nil {
		c.onStale(Stale{AgeSeconds: age})
	}
}
