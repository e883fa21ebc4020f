package output

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"
)

// Duration formats d in one or two units: "350ms", "4.2s", "3m10s", "5h2m", "3d4h".
func Duration(d time.Duration) string {
	d = max(d, 0)
	switch {
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return two(d, time.Minute, "m", time.Second, "s")
	case d < 24*time.Hour:
		return two(d, time.Hour, "h", time.Minute, "m")
	}
	return two(d, 24*time.Hour, "d", time.Hour, "h")
}

// two formats d in a large unit and, if the remainder is not zero, a small unit.
func two(d, large time.Duration, l string, small time.Duration, s string) string {
	rest := (d % large) / small
	if rest == 0 {
		return fmt.Sprintf("%d%s", d/large, l)
	}
	return fmt.Sprintf("%d%s%d%s", d/large, l, rest, s)
}

// Age formats the age of t, or "-" if t is zero.
func Age(now, t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return Duration(now.Sub(t))
}

// Size formats a number of bytes in binary units: "512 B", "1.5 KiB", "29 MiB".
func Size(n int64) string {
	const unit = 1024
	if n < unit {
		return fmt.Sprintf("%d B", n)
	}
	v, i := float64(n), -1
	for v >= unit && i < 4 {
		v /= unit
		i++
	}
	if v < 10 {
		return fmt.Sprintf("%.1f %ciB", v, "KMGTP"[i])
	}
	return fmt.Sprintf("%.0f %ciB", v, "KMGTP"[i])
}

// Plural formats a count with its noun: "1 replica", "2 replicas".
func Plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// ShortDigest returns the first twelve digits of a digest.
func ShortDigest(d string) string {
	const prefix, digits = len("sha256:"), 12
	if len(d) > prefix+digits {
		return d[prefix : prefix+digits]
	}
	return d
}

// ShortImage returns ref without its digest. A tag that is itself a digest is shortened.
func ShortImage(ref string) string {
	ref, _, _ = strings.Cut(ref, "@")
	const shown = 12
	i := strings.LastIndexByte(ref, ':')
	if i > 0 && len(ref)-i-1 > 2*shown && strings.Trim(ref[i+1:], "0123456789abcdef") == "" {
		return ref[:i+1+shown]
	}
	return ref
}

var (
	pin        = regexp.MustCompile(`@sha256:[0-9a-f]{64}`)
	longDigest = regexp.MustCompile(`\b([0-9a-f]{12})[0-9a-f]{13,}\b`)
)

// ShortDigests makes a line more readable: it removes digest pins and shortens other digests to
// twelve digits.
func ShortDigests(line string) string {
	return longDigest.ReplaceAllString(pin.ReplaceAllString(line, ""), "$1")
}

// ExpiresIn formats the time until a certificate expires.
func ExpiresIn(now, until time.Time) string {
	if !until.After(now) {
		return "expired"
	}
	return Duration(until.Sub(now))
}

// Printable formats a client-chosen name as one printable word.
func Printable(name string) string {
	if name != "" && strings.IndexFunc(name, func(r rune) bool { return !unicode.IsGraphic(r) || r == unicode.ReplacementChar }) < 0 {
		return name
	}
	return fmt.Sprintf("%q", name)
}
