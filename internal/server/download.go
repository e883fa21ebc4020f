package server

import (
	"cmp"
	"net/http"

	"github.com/holdfast/holdfast/pkg/api"
)

// tarWriter streams a response body. An error before the first byte becomes an error response. A later error aborts the
// connection, so that the client cannot mistake a partial archive for a complete one.
type tarWriter struct {
	w       http.ResponseWriter
	started bool

	contentType string // default api.ContentTypeTar
}

func (t *tarWriter) Write(p []byte) (int, error) {
	if !t.started {
		t.started = true
		t.w.Header().Set("Content-Type", cmp.Or(t.contentType, api.ContentTypeTar))
		t.w.WriteHeader(http.StatusOK)
	}
	return t.w.Write(p)
}

func (t *tarWriter) finish(err error) {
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
