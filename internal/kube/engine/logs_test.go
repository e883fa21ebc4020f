package engine

import (
	"slices"
	"strings"
	"testing"
)

func TestParseLog(t *testing.T) {
	long := strings.Repeat("x", 40<<10)
	var text strings.Builder
	for e := range parseLog(strings.NewReader("2026-01-02T03:04:05.6Z first line\nunable to retrieve logs\n2026-01-02T03:04:06Z " + long + "\n")) {
		if text.WriteString(e.Text); !e.Partial {
			text.WriteString(e.Time.Format(" 05.0\n"))
		}
	}
	if want := "first line 05.6\n" + long + " 06.0\n"; text.String() != want {
		t.Errorf("got %.80q", text.String())
	}
}

func FuzzParseLog(f *testing.F) {
	f.Add("2026-01-02T03:04:05.6Z text\n\n x")
	f.Fuzz(func(t *testing.T, log string) {
		for _, e := range slices.Collect(parseLog(strings.NewReader(log))) {
			if !strings.Contains(log, e.Text) {
				t.Errorf("%q is not in the log", e.Text)
			}
		}
	})
}
