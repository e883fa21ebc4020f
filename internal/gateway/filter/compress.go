package filter

import (
	"compress/flate"
	"io"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// encoder compresses one response at a time.
type encoder interface {
	io.WriteCloser
	Flush() error
	Reset(io.Writer)
}

// zstdWindow is 1 MiB. A client needs this much memory to decode a response; RFC 9659 allows 8 MiB.
const zstdWindow = 1 << 20

// encoders pools encoders by content coding. The levels minimize CPU time per byte saved.
var encoders = map[string]*sync.Pool{
	"gzip": {New: func() any {
		e, _ := gzip.NewWriterLevel(nil, flate.BestSpeed+4)
		return e
	}},
	"br": {New: func() any { return brotli.NewWriterLevel(nil, 4) }},
	"zstd": {New: func() any {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindow), zstd.WithLowerEncoderMem(true))
		return e
	}},
}

// compressWriter compresses the body if the response header allows it.
type compressWriter struct {
	http.ResponseWriter
	rules   *holdfast.Compress
	request *http.Request
	done    bool
	enc     encoder
	pool    *sync.Pool
}

func (w *compressWriter) WriteHeader(status int) {
	if !w.done && isFinal(status) {
		w.done = true
		w.begin(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *compressWriter) begin(status int) {
	h := w.Header()
	if !compressible(w.rules, h, status) {
		return
	}
	vary(message.HTTP(h), "Accept-Encoding")
	coding := negotiate(w.request.Header["Accept-Encoding"], w.rules.Encodings)
	if coding == "" || w.request.Method == http.MethodHead {
		return
	}
	h.Set("Content-Encoding", coding)
	h.Del("Content-Length")
	h.Del("Accept-Ranges")
	h.Del("Content-Md5")
	if tag := h.Get("Etag"); strings.HasPrefix(tag, `"`) {
		h.Set("Etag", "W/"+tag) // different bytes, same content
	}
	w.pool = encoders[coding]
	w.enc = w.pool.Get().(encoder)
	w.enc.Reset(w.ResponseWriter)
}

// compressible reports whether a response may be compressed and is worth compressing.
func compressible(rules *holdfast.Compress, h http.Header, status int) bool {
	if status < 200 || status == http.StatusNoContent || status == http.StatusPartialContent || status == http.StatusNotModified {
		return false
	}
	if h.Get("Content-Encoding") != "" || strings.Contains(strings.ToLower(h.Get("Cache-Control")), "no-transform") {
		return false
	}
	if n, err := strconv.ParseInt(h.Get("Content-Length"), 10, 64); err == nil && n < rules.MinBytes {
		return false
	}
	kind, _, err := mime.ParseMediaType(h.Get("Content-Type"))
	return err == nil && kind != "text/event-stream" && slices.ContainsFunc(rules.Types, func(pattern string) bool {
		prefix, all := strings.CutSuffix(pattern, "*")
		return pattern == kind || all && strings.HasPrefix(kind, prefix)
	})
}

func (w *compressWriter) Write(p []byte) (int, error) {
	if !w.done {
		w.WriteHeader(http.StatusOK)
	}
	if w.enc != nil {
		return w.enc.Write(p)
	}
	return w.ResponseWriter.Write(p)
}

// FlushError sends what was written so far.
func (w *compressWriter) FlushError() error {
	if w.enc != nil {
		if err := w.enc.Flush(); err != nil {
			return err
		}
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap lets http.ResponseController hijack.
func (w *compressWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *compressWriter) finish() {
	if w.enc == nil {
		return
	}
	if w.enc.Close() == nil {
		w.enc.Reset(nil)
		w.pool.Put(w.enc)
	}
	w.enc = nil
}

// negotiate returns the coding with the highest weight in the Accept-Encoding lines, or "". Ties go
// to the first in codings.
func negotiate(lines, codings []string) string {
	weights := map[string]float64{}
	for _, line := range lines {
		for part := range strings.SplitSeq(line, ",") {
			name, params, _ := strings.Cut(part, ";")
			if name = strings.ToLower(strings.TrimSpace(name)); name != "" {
				weights[name] = quality(params)
			}
		}
	}
	best, most := "", 0.0
	for _, coding := range codings {
		q, ok := weights[coding]
		if !ok {
			q = weights["*"]
		}
		if q > most {
			best, most = coding, q
		}
	}
	return best
}

// quality parses a weight (RFC 9110 §12.4.2). An invalid weight is 0.
func quality(params string) float64 {
	name, value, ok := strings.Cut(params, "=")
	if !ok || !strings.EqualFold(strings.TrimSpace(name), "q") {
		return 1
	}
	q, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
	if err != nil || !(q >= 0 && q <= 1) {
		return 0
	}
	return q
}
