package validate

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/distribution/reference"
	"github.com/robfig/cron/v3"

	"github.com/holdfast/holdfast/internal/sys/linuxsig"
	"github.com/holdfast/holdfast/internal/sys/suggest"
)

// DidYouMean returns `: did you mean "x"?` for the known word that is nearest to word, or "".
func DidYouMean(word string, known []string) string {
	if len(word) > 64 { // no name is that long, and comparing takes quadratic time
		return ""
	}
	best, bestDistance := "", max(2, len(word)/3+1)
	for _, k := range known {
		if d := suggest.Edits(word, k); d < bestDistance {
			best, bestDistance = k, d
		}
	}
	if best == "" || best == word {
		return ""
	}
	return `: did you mean "` + best + `"?`
}

// OrList renders "a", "a or b", "a, b or c".
func OrList(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:len(words)-1], ", ") + " or " + words[len(words)-1]
}

// validSignal reports whether s is a signal in Docker's syntax: TERM, SIGTERM, 15, SIGRTMIN+3.
func validSignal(s string) bool {
	if n, err := strconv.Atoi(s); err == nil {
		return n >= 1 && n <= 64
	}
	name := strings.TrimPrefix(strings.ToUpper(s), "SIG")
	for _, rt := range []string{"RTMIN", "RTMAX"} {
		if rest, ok := strings.CutPrefix(name, rt); ok {
			if rest == "" {
				return true
			}
			n, err := strconv.Atoi(rest)
			return err == nil && n >= -30 && n <= 30
		}
	}
	return linuxsig.Number("SIG"+name) != 0
}

// Hostname reports whether name is a host name by RFC 1123.
func Hostname(name string) bool {
	if len(name) > 253 {
		return false
	}
	for label := range strings.SplitSeq(name, ".") {
		if label == "" || len(label) > 63 || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, r := range label {
			if (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_' {
				return false
			}
		}
	}
	return true
}

// EnvProblem says what is wrong with a variable's name, or "".
func EnvProblem(name string) string {
	if name == "" || strings.ContainsAny(name, "=\x00 ") {
		return "a variable name cannot contain = or spaces"
	}
	return ""
}

// ImageProblem says what is wrong with an image's name, or "".
func ImageProblem(name string) string {
	if _, err := reference.ParseNormalizedNamed(name); err != nil {
		return fmt.Sprintf("%q is not a valid image name: %s", name, err)
	}
	return ""
}

// exposeProblem says what is wrong with an item of expose, or "".
func exposeProblem(text string) string {
	ports, proto, hasProto := strings.Cut(text, "/")
	if hasProto && proto != "tcp" && proto != "udp" {
		return fmt.Sprintf("unknown protocol %q: use tcp or udp", proto)
	}
	from, to, isRange := strings.Cut(ports, "-")
	a, err := strconv.ParseUint(from, 10, 16)
	b := a
	if isRange && err == nil {
		b, err = strconv.ParseUint(to, 10, 16)
	}
	if err != nil || a == 0 || b < a {
		return fmt.Sprintf("%q is not a port: 1 to 65535, or a range of them", text)
	}
	return ""
}

// cronProblem says what is wrong with a schedule, or "".
func cronProblem(text string) string {
	if strings.HasPrefix(text, "TZ=") || strings.HasPrefix(text, "CRON_TZ=") {
		return "set the time zone with the timezone key"
	}
	schedule, err := cron.ParseStandard(text)
	if err != nil {
		return fmt.Sprintf("%q is not a schedule: %s; write five fields such as 30 2 * * *, or @daily", text, err)
	}
	if schedule.Next(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return fmt.Sprintf("%q never fires", text)
	}
	return ""
}

var pathText = regexp.MustCompile(`^/[\x21\x22\x24-\x3e\x40-\x7e]*$`)

// validPath reports whether text is "" or a path without query.
func validPath(text string) bool { return text == "" || pathText.MatchString(text) }

var token = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]+$")

func isToken(s string) bool { return token.MatchString(s) }

func (at At) problem(why string) {
	if why != "" {
		at.bad("%s", why)
	}
}

func (at At) hostname(name string) {
	if !Hostname(name) {
		at.bad("%q is not a host name", name)
	}
}

// token accepts the name of a header or cookie, or "".
func (at At) token(kind, name string) {
	if name != "" && !isToken(name) {
		at.Key(kind).bad("%q is not the name of a %s", name, kind)
	}
}

func isIP(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil
}

func isTimezone(name string) bool {
	_, err := time.LoadLocation(name)
	return err == nil && name != "Local"
}
