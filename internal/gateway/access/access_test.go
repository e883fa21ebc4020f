package access

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestEntryIsOneLineOfJSON(t *testing.T) {
	var out bytes.Buffer
	l := New(&out, 1)
	e := &Entry{
		Start: time.Unix(1, 0), Method: "GET", Host: "a\"b\\\n\x7f", Path: "/\xff?é=\x00", Status: 502, Tries: 2,
		Took: 1500 * time.Microsecond, Error: "broken",
	}
	l.Write(e)
	if bytes.Count(out.Bytes(), []byte("\n")) != 1 {
		t.Fatalf("not one line: %q", out.String())
	}
	var got map[string]any
	if err := json.Unmarshal(out.Bytes(), &got); err != nil {
		t.Fatalf("%v in %q", err, out.String())
	}
	if got["host"] != e.Host || got["path"] != "/\ufffd?é=\x00" || got["us"] != 1500.0 || got["tries"] != 2.0 {
		t.Errorf("got %v", got)
	}
}

func TestWants(t *testing.T) {
	all, some, off := &holdfast.AccessLog{Sample: 1}, &holdfast.AccessLog{Sample: 1e-300}, &holdfast.AccessLog{Off: true}
	for _, c := range []struct {
		log        *Log
		rule       *holdfast.AccessLog
		fails, all bool // whether failures, and all others, are logged
	}{
		{New(nil, 0), nil, true, false},
		{New(nil, 1), nil, true, true},
		{New(nil, -1), nil, false, false},
		{New(nil, -1), all, true, true},
		{New(nil, -1), some, true, false},
		{New(nil, 1), some, true, false},
		{New(nil, 1), off, false, false},
		{nil, nil, false, false},
		{nil, all, false, false},
	} {
		if fails, all := c.log.Wants(502, c.rule), c.log.Wants(200, c.rule); fails != c.fails || all != c.all || c.log.Enabled(c.rule) != c.fails {
			t.Errorf("%+v with %+v: failures %v, others %v", c.log, c.rule, fails, all)
		}
	}
}
