package command

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// OneOf returns an error unless value is one of words.
func OneOf(value string, words ...string) error {
	if slices.Contains(words, value) {
		return nil
	}
	return fmt.Errorf("want %s", strings.Join(words, ", "))
}

// AliasFlag adds a hidden alias with docker compose's name for a flag.
func AliasFlag(flags *pflag.FlagSet, name, theirs string) {
	f := *flags.Lookup(name)
	f.Name, f.Shorthand, f.Hidden = theirs, "", true
	flags.AddFlag(&f)
}

// NoopFlags adds hidden no-op flags, so that docker compose scripts run unchanged. These flags request
// what Holdfast already does. The forms are "quiet-pull", "y|yes" (with a shorthand) and
// "menu=false". docs/reference/docker-compose.md lists them.
func NoopFlags(cmd *cobra.Command, flags ...string) {
	for _, text := range flags {
		name, no := strings.CutSuffix(text, "=false")
		short, long, both := strings.Cut(name, "|")
		if !both {
			short, long = "", name
		}
		f := cmd.Flags().VarPF(NoopFlag(!no), long, short, "has no effect: this is always the behaviour")
		f.NoOptDefVal, f.Hidden = "true", true
	}
}

// NoopFlag is a boolean flag value that accepts only its current value.
type NoopFlag bool

// Set implements pflag.Value.
func (o NoopFlag) Set(text string) error {
	if b, err := strconv.ParseBool(text); err != nil || b != bool(o) {
		return fmt.Errorf("only %t is supported", bool(o))
	}
	return nil
}

// String implements pflag.Value.
func (o NoopFlag) String() string { return strconv.FormatBool(bool(o)) }

// Type implements pflag.Value.
func (o NoopFlag) Type() string { return "bool" }

// ParseProxies reads the addresses and prefixes that were given to flag.
func ParseProxies(flag string, texts []string) (all []netip.Prefix, err error) {
	for _, text := range texts {
		prefix, err := netip.ParsePrefix(text)
		if addr, addrErr := netip.ParseAddr(text); addrErr == nil && addr.Zone() == "" {
			prefix, err = netip.PrefixFrom(addr, addr.BitLen()), nil
		}
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s %s: want an address or a prefix such as 10.0.0.0/8", flag, text)
		}
		all = append(all, prefix.Masked())
	}
	return all, nil
}

// Variables validates a flag's NAME=VALUE pairs. A bare NAME gets its value from the local
// environment.
func (cli *CLI) Variables(flag string, pairs []string) ([]string, error) {
	var out []string
	for _, p := range pairs {
		name, _, given := strings.Cut(p, "=")
		if name == "" {
			return nil, Usagef("%s %q: want NAME=VALUE or NAME", flag, p)
		}
		if !given {
			p += "=" + cli.Getenv(name)
		}
		out = append(out, p)
	}
	return out, nil
}

// ParseTimes parses --since and --until. It rejects --until together with --follow.
func ParseTimes(from, to string, follow bool, now time.Time) (since, until time.Time, err error) {
	const want = "want a duration like 10m or a time like 2026-01-02T15:04:05Z"
	if since, err = ParseSince(from, now); err != nil {
		return since, until, Usagef("--since %s: %s", from, want)
	}
	if until, err = ParseSince(to, now); err != nil {
		return since, until, Usagef("--until %s: %s", to, want)
	}
	if to != "" && follow {
		return since, until, Usagef("--until cannot be used with --follow")
	}
	return since, until, nil
}

// ParseSince reads a duration before now, or a time, or a date.
func ParseSince(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	for _, layout := range []string{time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02"} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("invalid time %q", text)
}

// ParseTail parses --tail, a number of what. It returns -1 for "all".
func ParseTail(text, what string) (int, error) {
	if text == "all" || text == "" {
		return -1, nil
	}
	var n int
	if _, err := fmt.Sscanf(text+"\n", "%d\n", &n); err != nil || n < 0 {
		return 0, Usagef("--tail %s: want a number of %s, or all", text, what)
	}
	return n, nil
}
