package nethttp

import (
	"net/http"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/static"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// serveSite responds from the files of a static replica. Closing the response body releases ep.
func (t roundTripper) serveSite(r *http.Request, ep *upstream.Endpoint) (*http.Response, error) {
	a := ep.Site.Respond(siteRequest(r))
	body, err := a.Body()
	if err != nil {
		ep.Done()
		t.cfg.Log.Error("read file of a static site", "app", ep.App, "service", ep.Service, "err", err)
		return nil, upstream.ErrUnreadable
	}
	header := http.Header{}
	for f := range a.Fields {
		header.Set(f.Name, f.Value)
	}
	return &http.Response{
		StatusCode: a.Status, ProtoMajor: 1, ProtoMinor: 1, Header: header, ContentLength: a.Length, Request: r,
		Body: guard(body, ep.Done),
	}, nil
}

func siteRequest(r *http.Request) *static.Request {
	field := func(name string) string { return strings.Join(r.Header[name], ", ") }
	return &static.Request{
		Method: r.Method, Path: r.URL.EscapedPath(), Query: r.URL.RawQuery,
		AcceptEncoding: field("Accept-Encoding"), IfMatch: field("If-Match"), IfNoneMatch: field("If-None-Match"),
		IfModifiedSince: field("If-Modified-Since"), IfUnmodifiedSince: field("If-Unmodified-Since"),
		IfRange: field("If-Range"), Range: field("Range"),
	}
}
