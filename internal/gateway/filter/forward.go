package filter

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// maxForwarded limits the body of an auth server's response that is forwarded to the client.
const maxForwarded = 64 << 10

// forwardAuthStep asks another server whether a request may proceed.
type forwardAuthStep struct {
	url     string
	via     http.RoundTripper
	headers []string
	timeout time.Duration
}

func forwardAuth(r *holdfast.Route, opt Options) (step, error) {
	if r.Auth == nil || r.Auth.Forward == nil {
		return nil, nil
	}
	f := r.Auth.Forward
	a := &forwardAuthStep{url: f.URL, timeout: time.Duration(f.Timeout)}
	for _, name := range f.Headers {
		a.headers = append(a.headers, http.CanonicalHeaderKey(name))
	}
	switch {
	case f.Service == "" && opt.Client != nil:
		a.via = opt.Client.Transport
	case f.Service != "" && opt.Service != nil:
		a.url, a.via = "http://"+f.Service+f.Path, opt.Service(f.Service, f.Port)
	}
	if a.via == nil {
		a.via = http.DefaultTransport
	}
	return a, nil
}

func (a *forwardAuthStep) admit(ctx context.Context, r *message.Request) *Response {
	resp, err := a.ask(ctx, r)
	if err != nil {
		return unavailable("the authorization service is not responding")
	}
	defer resp.Body.Close()
	if resp.StatusCode < 200 || resp.StatusCode > 299 {
		return passResponse(resp)
	}
	DropFields(r.Header, a.headers)
	for _, name := range a.headers {
		for _, value := range resp.Header[name] {
			r.Header.Add(name, value)
		}
	}
	_, _ = io.CopyN(io.Discard, resp.Body, maxForwarded)
	return nil
}

// waits implements slow.
func (a *forwardAuthStep) waits(*message.Request) bool { return true }

// omittedHeaders are the request headers that are not sent to the auth server.
var omittedHeaders = []string{
	"Connection", "Content-Length", "Content-Encoding", "Content-Type", "Expect", "Keep-Alive", "Proxy-Authenticate",
	"Proxy-Authorization", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Range", "If-Match",
	"If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "If-Range", "Forwarded", "X-Forwarded-Uri",
	"X-Forwarded-Method", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-For", "X-Real-Ip",
}

// ask sends r's headers to the auth server and describes the original request in X-Forwarded
// headers.
func (a *forwardAuthStep) ask(ctx context.Context, r *message.Request) (*http.Response, error) {
	client := http.Client{
		Transport: a.via, Timeout: a.timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, a.url, nil)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", a.url, err)
	}
	for name, value := range r.Header.Each {
		req.Header.Add(name, value)
	}
	DropFields(message.HTTP(req.Header), omittedHeaders)
	for name, value := range map[string]string{
		"X-Forwarded-Method": r.Method, "X-Forwarded-Proto": r.Scheme(), "X-Forwarded-Host": r.Host,
		"X-Forwarded-Uri": r.Target(), "X-Forwarded-For": r.Client.String(),
	} {
		req.Header.Set(name, value)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", a.url, err)
	}
	return resp, nil
}

// passResponse converts the auth server's response, such as a login page, redirect or denial, into
// the client's.
func passResponse(resp *http.Response) *Response {
	out := &Response{Status: resp.StatusCode}
	for name, value := range message.HTTP(resp.Header).Each {
		if !slices.Contains(omittedHeaders, name) || name == "Content-Type" || name == "Content-Encoding" {
			out.Header.Add(name, value)
		}
	}
	out.Body, _ = io.ReadAll(io.LimitReader(resp.Body, maxForwarded))
	return out
}
