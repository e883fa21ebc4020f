package filter

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// edits is a list of header changes.
type edits struct {
	remove   []string // includes the names in set, whose other spellings must go too
	set, add []message.Field
}

func newEdits(e *holdfast.HeaderEdits) *edits {
	fields := func(m map[string]string) []message.Field {
		var out []message.Field
		for _, name := range slices.Sorted(maps.Keys(m)) {
			out = append(out, message.Field{Name: http.CanonicalHeaderKey(name), Value: m[name]})
		}
		return out
	}
	return &edits{remove: slices.AppendSeq(slices.Clone(e.Remove), maps.Keys(e.Set)), set: fields(e.Set), add: fields(e.Add)}
}

// apply edits h. Host is handled separately, by host. It may be called on nil.
func (e *edits) apply(h message.Header) {
	if e == nil {
		return
	}
	DropFields(h, e.remove)
	for _, f := range e.set {
		if f.Name != "Host" {
			h.Set(f.Name, f.Value)
		}
	}
	for _, f := range e.add {
		h.Add(f.Name, f.Value)
	}
}

// host returns the configured Host, or was if there is none.
func (e *edits) host(was string) string {
	for _, f := range e.set {
		if f.Name == "Host" {
			return f.Value
		}
	}
	return was
}

// headWriter calls final before the final response header is written.
type headWriter struct {
	http.ResponseWriter
	final func(h http.Header, status int)
	done  bool
}

func (w *headWriter) WriteHeader(status int) {
	if !w.done && isFinal(status) {
		w.done = true
		w.final(w.Header(), status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *headWriter) Write(p []byte) (int, error) {
	if !w.done {
		w.WriteHeader(http.StatusOK)
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap lets http.ResponseController flush and hijack.
func (w *headWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// isFinal reports whether no other status follows.
func isFinal(status int) bool { return status >= 200 || status == http.StatusSwitchingProtocols }

// vary adds name to the response's Vary header.
func vary(h message.Header, name string) {
	for _, line := range h.Values("Vary") {
		for part := range strings.SplitSeq(line, ",") {
			if part = strings.TrimSpace(part); part == "*" || strings.EqualFold(part, name) {
				return
			}
		}
	}
	h.Add("Vary", name)
}
