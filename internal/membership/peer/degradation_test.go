package peer

import (
	"bytes"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestDiagnose(t *testing.T) {
	result := func(problem string, known, severe bool) check {
		return check{func() (string, bool) { return problem, known }, severe}
	}
	fine, pending, hung, readOnly := result("", true, true), result("", false, true), result("hung", true, true), result("read-only", true, false)
	for _, c := range []struct {
		name   string
		checks []check
		want   holdfast.Degradation
		known  bool
	}{
		{"healthy", []check{fine, fine}, holdfast.Degradation{}, true},
		{"a restarted agent does not report a recovery before it has checked", []check{fine, pending}, holdfast.Degradation{}, false},
		{"the first problem", []check{fine, hung, readOnly, pending}, holdfast.Degradation{Reason: "hung", Severe: true}, true},
		{"not severe", []check{fine, readOnly}, holdfast.Degradation{Reason: "read-only"}, true},
	} {
		if got, known := diagnose(c.checks); got != c.want || known != c.known {
			t.Errorf("%s: got %+v, %t", c.name, got, known)
		}
	}
}

func FuzzReadDegradation(f *testing.F) {
	f.Add([]byte(`{"reason":"the disk\n\u001b[2J hangs","severe":true}`))
	f.Add([]byte(`{"severe":true,"unreachable":["a"]}`))
	f.Add([]byte(`{"reason":"` + strings.Repeat("é", 1000) + `"}`))
	f.Fuzz(func(t *testing.T, wire []byte) {
		d, _ := readDegradation(bytes.NewReader(wire))
		unprintable := strings.ContainsFunc(d.Reason, func(r rune) bool { return !unicode.IsPrint(r) })
		if unprintable || utf8.RuneCountInString(d.Reason) > maxReason || d.Severe && d.Reason == "" || plain(d.Degradation) != d.Degradation {
			t.Errorf("got %+v", d)
		}
	})
}
