package server

import (
	"cmp"
	"iter"
	"time"

	"github.com/tidwall/btree"

	"github.com/holdfast/holdfast/pkg/api"
)

// mergeLogs merges sorted logs by time. Lines with equal times are ordered by source.
func mergeLogs(sources []iter.Seq2[api.LogLine, error]) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		heads := btree.NewBTreeG((*logHead).before)
		for i, source := range sources {
			next, stop := iter.Pull2(source)
			defer stop()
			if head := (&logHead{order: i, next: next}); head.advance() {
				heads.Set(head)
			}
		}
		for {
			head, ok := heads.PopMin()
			if !ok || !yield(head.line, head.err) || head.err != nil {
				return
			}
			if head.advance() {
				heads.Set(head)
			}
		}
	}
}

// logHead is the next line of one log.
type logHead struct {
	line  api.LogLine
	err   error
	order int
	at    time.Time // latest time in this log so far; a line with an earlier time follows its predecessor immediately
	next  func() (api.LogLine, error, bool)
}

// advance reads the next line, and reports whether there is one.
func (h *logHead) advance() (ok bool) {
	h.line, h.err, ok = h.next()
	if h.line.Time.After(h.at) {
		h.at = h.line.Time
	}
	return ok
}

func (h *logHead) before(o *logHead) bool {
	return cmp.Or(h.at.Compare(o.at), cmp.Compare(h.order, o.order)) < 0
}
