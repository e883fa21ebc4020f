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

// A stream is lines of JSON (application/x-ndjson), one value each, flushed as they come. When it fails midway its
// last line is {"error": <problem>}; a connection that ends without the end of the HTTP body was cut.

const ndjson = "application/x-ndjson"

// failure is the last line of a stream that failed.
type failure struct {
	Error *huma.ErrorModel `json:"error"`
}

// streamOf answers with what produce emits. An error before the first line becomes an ordinary problem answer.
func streamOf[T any](produce func(ctx context.Context, emit func(T) error) error) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		_, w := humago.Unwrap(hctx)
		out := &lines{w: w, flush: http.NewResponseController(w).Flush}
		err := produce(hctx.Context(), func(v T) error { return out.write(v) })
		deedIn(hctx.Context()).end(err)
		out.finish(err)
	}}
}

// lines writes a stream; producers may emit from several goroutines.
type lines struct {
	mu      sync.Mutex
	w       http.ResponseWriter
	flush   func() error
	started bool
}

func (l *lines) start() {
	if !l.started {
		l.started = true
		l.w.Header().Set("Content-Type", ndjson)
		l.w.WriteHeader(http.StatusOK)
	}
}

func (l *lines) write(v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode line: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.start()
	if _, err := l.w.Write(append(line, '\n')); err != nil {
		return err
	}
	return l.flush()
}

// finish ends the stream; a caller that went away is told nothing.
func (l *lines) finish(err error) {
	switch {
	case err == nil || errors.Is(err, context.Canceled):
		l.start()
	case l.started:
		_ = l.write(failure{Error: problem(err)})
	default:
		writeProblem(l.w, err)
	}
}

// Refuse answers a request with an error, as the API does, where it does not come as far as the API.
func Refuse(w http.ResponseWriter, err error) { writeProblem(w, err) }

func writeProblem(w http.ResponseWriter, err error) {
	p := problem(err)
	text, err := json.Marshal(p)
	if err != nil {
		panic(err) // it is text and numbers
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	w.WriteHeader(p.Status)
	_, _ = w.Write(text)
}

// uploadOf answers with what take makes of the request's body; nil is no content. What it leaves of a body that it refuses is read
// all the same, until the client has the answer and ends: one whose connection closes while it writes may never read why.
func uploadOf(take func(ctx context.Context, body io.Reader) (any, error)) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		r, w := humago.Unwrap(hctx)
		v, err := take(hctx.Context(), r.Body)
		switch {
		case err != nil:
			deedIn(hctx.Context()).end(err)
			control := http.NewResponseController(w)
			_ = control.EnableFullDuplex() // of HTTP/1.1: the body may be read after the answer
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
