package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
)

// A stream is a sequence of JSON lines (application/x-ndjson), each flushed when written. If it fails midway, its last
// line is {"error": <problem>}. A client detects a lost connection by the truncated HTTP body.

const ndjson = "application/x-ndjson"

// streamFailure is the last line of a stream that failed.
type streamFailure struct {
	Error *huma.ErrorModel `json:"error"`
}

// streamOf responds with the values that produce emits. An error before the first line becomes a normal error response.
func streamOf[T any](produce func(ctx context.Context, emit func(T) error) error) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		_, w := humago.Unwrap(hctx)
		out := &lineWriter{body: bodyWriter{w: w, contentType: ndjson}}
		err := produce(hctx.Context(), func(v T) error { return out.write(v) })
		auditFrom(hctx.Context()).setError(err)
		out.finish(err)
	}}
}

// lineWriter writes a stream; producers may emit from several goroutines.
type lineWriter struct {
	mu   sync.Mutex
	body bodyWriter
}

func (l *lineWriter) write(v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode line: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, err := l.body.Write(append(line, '\n')); err != nil {
		return err
	}
	return http.NewResponseController(l.body.w).Flush()
}

// finish ends the stream. It reports no error if the client disconnected.
func (l *lineWriter) finish(err error) {
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		l.body.finish(nil)
	case l.body.started:
		_ = l.write(streamFailure{Error: problem(err)})
	default:
		l.body.finish(err)
	}
}

// Refuse writes an API error response for a request that is rejected before it reaches the server.
func Refuse(w http.ResponseWriter, err error) { writeProblem(w, err) }

func writeProblem(w http.ResponseWriter, err error) {
	p := problem(err)
	text, err := json.Marshal(p)
	if err != nil {
		panic(err) // it contains only strings and numbers
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	w.WriteHeader(p.Status)
	_, _ = w.Write(text)
}

// uploadOf passes the request body to take and responds with its result; nil gives 204. After an error it drains the
// body, because a client whose connection closes during a write may never read the response.
func uploadOf(take func(ctx context.Context, body io.Reader) (any, error)) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		r, w := humago.Unwrap(hctx)
		v, err := take(hctx.Context(), r.Body)
		switch {
		case err != nil:
			auditFrom(hctx.Context()).setError(err)
			control := http.NewResponseController(w)
			_ = control.EnableFullDuplex() // allows reading an HTTP/1.1 body after the response
			writeProblem(w, err)
			_ = control.Flush()
			_, _ = io.Copy(io.Discard, r.Body)
		case v == nil:
			w.WriteHeader(http.StatusNoContent)
		default:
			w.Header().Set("Content-Type", "application/json")
			_ = huma.DefaultJSONFormat.Marshal(w, v)
		}
	}}
}
