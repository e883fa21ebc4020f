package server

import (
	"context"
	"io"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/pkg/api"
)

// downloadOf responds with the tar that write produces.
func downloadOf(write func(ctx context.Context, tar io.Writer) error) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		_, w := humago.Unwrap(hctx)
		out := &bodyWriter{w: w, contentType: api.ContentTypeTar}
		err := write(hctx.Context(), out)
		auditFrom(hctx.Context()).setError(err)
		out.finish(err)
	}}
}

// bodyWriter streams a response body. It sends the status with the first write, so an earlier error can become an error response.
type bodyWriter struct {
	w           http.ResponseWriter
	contentType string
	started     bool
}

func (t *bodyWriter) Write(p []byte) (int, error) {
	if !t.started {
		t.started = true
		t.w.Header().Set("Content-Type", t.contentType)
		t.w.WriteHeader(http.StatusOK)
	}
	return t.w.Write(p)
}

// finish ends the body. An error after the first byte aborts the connection, so that the client cannot mistake a partial archive for
// a complete one.
func (t *bodyWriter) finish(err error) {
	switch {
	case err == nil && !t.started:
		_, _ = t.Write(nil)
	case err == nil:
	case !t.started:
		writeProblem(t.w, err)
	default:
		panic(http.ErrAbortHandler) // aborts the connection without a log line
	}
}
