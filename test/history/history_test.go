package history_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/history"
)

// done is an Op with its response. to is 0 if there was no response. undone means that it is known
// not to have taken effect.
type done struct {
	from, to int64
	op       history.Op
	answer   string
	undone   bool
}

func TestCheck(t *testing.T) {
	set := func(value string) history.Op { return history.Op{Kind: history.Set, Key: "k", Value: value} }
	swap := func(want, value string) history.Op {
		return history.Op{Kind: history.Swap, Key: "k", Value: value, Want: want}
	}
	get, incr := history.Op{Kind: history.Get, Key: "k"}, history.Op{Kind: history.Incr, Key: "n"}
	for name, tc := range map[string]struct {
		all []done
		bad string
	}{
		"one after the other":               {[]done{{1, 2, set("a"), "OK", false}, {3, 4, get, "a", false}}, ""},
		"an acknowledged write is lost":     {[]done{{1, 2, set("a"), "OK", false}, {3, 4, get, "", false}}, `"k"`},
		"a read of what was before":         {[]done{{1, 2, set("a"), "OK", false}, {3, 4, set("b"), "OK", false}, {5, 6, get, "a", false}}, `"k"`},
		"at the same time":                  {[]done{{1, 9, set("a"), "OK", false}, {2, 3, get, "", false}, {4, 5, get, "a", false}}, ""},
		"it went back":                      {[]done{{1, 9, set("a"), "OK", false}, {2, 3, get, "a", false}, {4, 5, get, "", false}}, `"k"`},
		"without an answer, and done later": {[]done{{1, 0, set("a"), "", false}, {3, 4, get, "", false}, {5, 6, get, "a", false}}, ""},
		"without an answer, and not done":   {[]done{{1, 0, set("a"), "", true}, {5, 6, get, "a", false}}, `"k"`},
		"done twice":                        {[]done{{1, 2, incr, "1", false}, {3, 4, incr, "3", false}}, `"n"`},
		"of which one had no answer":        {[]done{{1, 2, incr, "1", false}, {3, 0, incr, "", false}, {5, 6, incr, "3", false}}, ""},
		"a swap of what was there":          {[]done{{1, 2, set("a"), "OK", false}, {3, 4, swap("a", "b"), "OK", false}, {5, 6, get, "b", false}}, ""},
		"a swap of what was not":            {[]done{{1, 2, set("a"), "OK", false}, {3, 4, swap("x", "b"), "OK", false}}, `"k"`},
	} {
		t.Run(name, func(t *testing.T) {
			h := &history.History{}
			for _, d := range tc.all {
				switch n := h.Begin(1, d.op, d.from); {
				case d.to > 0:
					h.End(n, d.answer, d.to)
				case d.undone:
					h.Undone(n)
				}
			}
			if err := h.Check(); (err == nil) != (tc.bad == "") || err != nil && !strings.Contains(err.Error(), tc.bad) {
				t.Errorf("%v, want one that names %q", err, tc.bad)
			}
		})
	}
}

// A search through all outcomes of the pending writes would not end.
func TestCheckWithManyPendingWrites(t *testing.T) {
	h, count, value := &history.History{}, 0, ""
	for i := range int64(200) {
		written := fmt.Sprint("v", i)
		h.Begin(1, history.Op{Kind: history.Incr, Key: "n"}, 10*i)
		h.Begin(1, history.Op{Kind: history.Set, Key: "k", Value: written}, 10*i)
		if count++; i%3 == 0 { // these two take effect
			count, value = count+1, written
		}
		h.End(h.Begin(2, history.Op{Kind: history.Incr, Key: "n"}, 10*i+1), fmt.Sprint(count), 10*i+2)
		h.End(h.Begin(2, history.Op{Kind: history.Get, Key: "k"}, 10*i+1), value, 10*i+2)
	}
	if err := h.Check(); err != nil {
		t.Error(err)
	}
}
