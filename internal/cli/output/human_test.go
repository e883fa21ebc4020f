package output

import (
	"testing"
	"time"
)

func TestHuman(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "0s", 0: "0s", 1234567: "1ms", 999 * time.Millisecond: "999ms", 1500 * time.Millisecond: "1.5s", 59 * time.Second: "59s",
		60 * time.Second: "1m", 61 * time.Second: "1m1s", time.Hour: "1h", 25*time.Hour + time.Minute: "1d1h", 48 * time.Hour: "2d",
	} {
		if got := Duration(d); got != want {
			t.Errorf("age of %v is %s, want %s", d, got, want)
		}
	}
	for n, want := range map[int64]string{0: "0 B", 1023: "1023 B", 1024: "1.0 KiB", 30 << 20: "30 MiB", 5 << 30: "5.0 GiB", 1 << 60: "1024 PiB"} {
		if got := Size(n); got != want {
			t.Errorf("size of %d is %s, want %s", n, got, want)
		}
	}
	for ref, want := range map[string]string{
		"nginx:1.27@sha256:abc": "nginx:1.27", "a/b:1ab7a603d29a213028111b4ad22dd780": "a/b:1ab7a603d29a", "localhost:5000/x": "localhost:5000/x", "x": "x",
	} {
		if got := ShortImage(ref); got != want {
			t.Errorf("short image of %s is %s, want %s", ref, got, want)
		}
	}
}

func TestClip(t *testing.T) {
	for _, tt := range []struct {
		text  string
		width int
		want  string
	}{
		{"short", 10, "short"},
		{"exactly", 7, "exactly"},
		{"too long", 4, "too…"},
		{"üüüü", 3, "üü…"},
		{"\x1b[31mred text\x1b[0m", 4, "\x1b[31mred…\x1b[0m"},
		{"\x1b[31mred\x1b[0m", 3, "\x1b[31mred\x1b[0m"},
	} {
		if got := clip(tt.text, tt.width); got != tt.want {
			t.Errorf("clip(%q, %d) is %q, want %q", tt.text, tt.width, got, tt.want)
		}
	}
}
