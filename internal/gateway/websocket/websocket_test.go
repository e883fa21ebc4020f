package websocket

import (
	"bytes"
	"errors"
	"testing"
)

func frame(first byte, masked bool, payload string) []byte {
	out := []byte{first}
	mask := byte(0)
	if masked {
		mask = 0x80
	}
	switch n := len(payload); {
	case n < 126:
		out = append(out, mask|byte(n))
	case n < 1<<16:
		out = append(out, mask|126, byte(n>>8), byte(n))
	default:
		out = append(out, mask|127, 0, 0, 0, 0, byte(n>>24), byte(n>>16), byte(n>>8), byte(n))
	}
	if masked {
		out = append(out, 1, 2, 3, 4)
		for i := range len(payload) {
			out = append(out, payload[i]^byte(1+i%4))
		}
		return out
	}
	return append(out, payload...)
}

func TestScan(t *testing.T) {
	long := string(bytes.Repeat([]byte("x"), 70_000))
	for _, masked := range []bool{false, true} {
		a, b, c := frame(0x81, masked, "hello"), frame(0x82, masked, long[:300]), frame(0x81, masked, long)
		first, ping, last := frame(0x01, masked, "he"), frame(0x89, masked, ""), frame(0x80, masked, "llo")
		for _, c := range []struct {
			in               [][]byte
			frames, messages int // of in
			code             int
		}{
			{[][]byte{a, b, c}, 3, 3, 0},
			{[][]byte{a, b[:2]}, 1, 1, 0},
			{[][]byte{first}, 1, 0, 0},
			{[][]byte{a, first, ping}, 3, 1, 0},
			{[][]byte{a, first, ping, last}, 4, 4, 0},
			{[][]byte{a, frame(0x88, masked, "\x03\xe9bye"), a}, 2, 2, 1001},
			{[][]byte{frame(0x88, masked, "")}, 1, 1, 1005},
			{[][]byte{Close(ServiceRestart, "moved", masked)}, 1, 1, 1012},
		} {
			all := bytes.Join(c.in, nil)
			for _, step := range []int{len(all), 1, 3, 1000} {
				var s Scanner
				at, frames, messages, code := 0, 0, 0, 0
				for at < len(all) && code == 0 {
					n := min(step, len(all)-at)
					f, m, k, err := s.Scan(all[at : at+n])
					if err != nil {
						t.Fatal(err)
					}
					if f > 0 {
						frames = at + f
					}
					if m > 0 {
						messages = at + m
					}
					at, code = at+n, k
				}
				if frames != len(bytes.Join(c.in[:c.frames], nil)) || messages != len(bytes.Join(c.in[:c.messages], nil)) || code != c.code {
					t.Errorf("%d frames in steps of %d: frames to %d, messages to %d, code %d", len(c.in), step, frames, messages, code)
				}
			}
		}
	}
}

func TestScanRefuses(t *testing.T) {
	for name, in := range map[string][]byte{
		"a control frame in pieces":  frame(0x09, false, ""),
		"a long control frame":       frame(0x89, false, string(make([]byte, 126))),
		"a continuation of nothing":  frame(0x80, false, "x"),
		"a message within a message": append(frame(0x01, false, "x"), frame(0x81, false, "y")...),
		"a length beyond 63 bits":    {0x82, 127, 0x80, 0, 0, 0, 0, 0, 0, 0},
	} {
		var s Scanner
		if _, _, _, err := s.Scan(in); !errors.Is(err, ErrFrame) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// However the bytes are cut, the frames end at the same places.
func FuzzScan(f *testing.F) {
	f.Add(append(frame(0x81, true, "hello"), Close(1001, "bye", false)...), 3)
	f.Add(append(frame(0x01, false, "he"), frame(0x80, false, "llo")...), 1)
	f.Fuzz(func(t *testing.T, in []byte, step int) {
		if step < 1 {
			return
		}
		var whole, pieces Scanner
		frames, messages, code, err := whole.Scan(in)
		at, f, m, k := 0, 0, 0, 0
		var failed error
		for at < len(in) && k == 0 && failed == nil {
			n := min(step, len(in)-at)
			var a, b int
			if a, b, k, failed = pieces.Scan(in[at : at+n]); a > 0 {
				f = at + a
			}
			if b > 0 {
				m = at + b
			}
			at += n
		}
		if f != frames || m != messages || k != code || (err == nil) != (failed == nil) {
			t.Errorf("in one: %d %d %d %v, by %d: %d %d %d %v", frames, messages, code, err, step, f, m, k, failed)
		}
	})
}
