package engine

import (
	"slices"
	"strings"
	"testing"
)

func FuzzTrailerFilter(f *testing.F) {
	const marker = "\x1eMARK"
	f.Add("output\x1eMA\x1e", uint8(0))
	f.Add("\x1e\x1eMARx", uint8(3))
	f.Add("", uint8(200))
	f.Fuzz(func(t *testing.T, output string, size uint8) {
		if strings.Contains(output, marker) {
			t.Skip()
		}
		var got strings.Builder
		complete := false
		all := &trailers{marker: []byte(marker), complete: func() { complete = true }}
		w := all.filter(&got)
		for chunk := range slices.Chunk([]byte(output+marker+"007later"), int(size)+1) {
			if _, err := w.Write(chunk); err != nil {
				t.Fatal(err)
			}
		}
		if got.String() != output || all.code != 7 || !complete {
			t.Errorf("output %q, code %d, complete %t", &got, all.code, complete)
		}
	})
}
