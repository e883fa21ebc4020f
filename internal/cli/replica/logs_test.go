package replica

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
)

func TestLogParts(t *testing.T) {
	var out strings.Builder
	p := &logPrinter{out: &out, prefix: true, parts: map[string]string{}}
	for _, l := range []api.LogLine{
		{Service: "web", Slot: 1, Replica: "a", Stream: "stdout", Text: "one long ", Partial: true},
		{Service: "web", Slot: 2, Replica: "b", Stream: "stdout", Text: "other"},
		{Service: "web", Slot: 1, Replica: "a", Stream: "stderr", Text: "error"},
		{Service: "web", Slot: 1, Replica: "a", Stream: "stdout", Text: "line"},
		{Service: "web", Slot: 10, Replica: "c", Stream: "stdout", Text: "wider"},
		{Service: "web", Slot: 1, Replica: "a", Stream: "stdout", Text: "cut", Partial: true},
	} {
		if err := p.print(l); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.flush(); err != nil {
		t.Fatal(err)
	}
	const want = "web.2 | other\nweb.1 | error\nweb.1 | one long line\nweb.10 | wider\ncut\n"
	if out.String() != want {
		t.Errorf("printed %q, want %q", out.String(), want)
	}
}
