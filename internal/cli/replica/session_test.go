package replica

import (
	"bytes"
	"testing"
)

func TestDetachKeys(t *testing.T) {
	for _, tt := range []struct {
		writes []string
		want   string
		left   bool
	}{
		{[]string{"plain"}, "plain", false},
		{[]string{"a\x10b"}, "a\x10b", false},
		{[]string{"a\x10", "b"}, "a\x10b", false},
		{[]string{"\x10\x10"}, "\x10", false},
		{[]string{"ab\x10", "\x11cd"}, "ab", true},
		{[]string{"\x11"}, "\x11", false},
	} {
		var out bytes.Buffer
		left := false
		w := &detachWriter{w: &out, detach: func() { left = true }}
		for _, text := range tt.writes {
			if _, err := w.Write([]byte(text)); err != nil {
				break
			}
		}
		if out.String() != tt.want || left != tt.left {
			t.Errorf("%q: %q, left %v", tt.writes, out.String(), left)
		}
	}
}
