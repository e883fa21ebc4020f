package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// durationFlag is a duration flag. It accepts whole seconds, as docker compose does, or a Go duration.
// given is nil if the flag is unset.
type durationFlag struct{ given *holdfast.Duration }

// Set implements pflag.Value.
func (s *durationFlag) Set(text string) error {
	d, err := time.ParseDuration(text)
	if n, whole := strconv.ParseUint(text, 10, 31); whole == nil {
		d, err = time.Duration(n)*time.Second, nil
	}
	if err != nil || d < 0 {
		return errors.New("want seconds, or a duration like 1m30s")
	}
	s.given = (*holdfast.Duration)(&d)
	return nil
}

// String implements pflag.Value.
func (s *durationFlag) String() string {
	if s.given == nil {
		return ""
	}
	return s.given.String()
}

// Type implements pflag.Value.
func (s *durationFlag) Type() string { return "seconds" }

// grace is the flag for the replicas' stop grace period.
type grace struct{ durationFlag }

func (g *grace) register(cmd *cobra.Command) {
	cmd.Flags().VarP(g, "timeout", "t", "time from the stop signal to SIGKILL (default: stop_grace_period of the file)")
}

// of returns a serviceCall that passes the grace period to call.
func (g *grace) of(call func(ctx context.Context, app, service string, grace *holdfast.Duration) (api.Changes, error)) serviceCall {
	return func(ctx context.Context, app, service string) (api.Changes, error) {
		return call(ctx, app, service, g.given)
	}
}

// waiting holds the flags that control whether and how long a command waits for services.
type waiting struct {
	detach, wait bool
	most         durationFlag
	starts       bool // wait for replicas to start even with detach
}

func (w *waiting) register(cmd *cobra.Command) {
	fl := cmd.Flags()
	when := "return once the change is accepted, without waiting"
	if w.starts {
		when = "return when all replicas have started, without waiting for the last to be healthy"
	}
	fl.BoolVarP(&w.detach, "detach", "d", false, when)
	fl.BoolVar(&w.wait, "wait", false, "wait even with --detach, and fail if any service of the app is unhealthy")
	fl.Var(&w.most, "wait-timeout", "give up waiting after this long (default: wait for an outcome)")
}

// detached reports whether the command returns without waiting for the outcome.
func (w *waiting) detached() bool { return w.detach && !w.wait }

// not reports whether there is nothing to wait for.
func (w *waiting) not() bool { return w.detached() && !w.starts }

// within returns ctx with the user's timeout applied.
func (w *waiting) within(ctx context.Context) (context.Context, context.CancelFunc) {
	if w.most.given == nil || *w.most.given == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, w.most.given.Std())
}

// oneOf returns an error unless value is one of words.
func oneOf(value string, words ...string) error {
	if slices.Contains(words, value) {
		return nil
	}
	return fmt.Errorf("want %s", strings.Join(words, ", "))
}

// indexFlag adds --index, an alternative to writing SERVICE.2.
func indexFlag(cmd *cobra.Command, index *int) {
	cmd.Flags().IntVar(index, "index", 0, "slot of SERVICE's replica, as in SERVICE.2")
}

// atIndex returns ref, qualified with the slot from --index if one was given.
func atIndex(ref string, index int) string {
	if index == 0 {
		return ref
	}
	return logName(ref, index)
}

// aliasFlag adds a hidden alias with docker compose's name for a flag.
func aliasFlag(flags *pflag.FlagSet, name, theirs string) {
	f := *flags.Lookup(name)
	f.Name, f.Shorthand, f.Hidden = theirs, "", true
	flags.AddFlag(&f)
}

// noopFlags adds hidden no-op flags, so that docker compose scripts run unchanged. These flags request
// what Holdfast already does. The forms are "quiet-pull", "y|yes" (with a shorthand) and
// "menu=false". docs/reference/docker-compose.md lists them.
func noopFlags(cmd *cobra.Command, flags ...string) {
	for _, text := range flags {
		name, no := strings.CutSuffix(text, "=false")
		short, long, both := strings.Cut(name, "|")
		if !both {
			short, long = "", name
		}
		f := cmd.Flags().VarPF(only(!no), long, short, "has no effect: this is always the behaviour")
		f.NoOptDefVal, f.Hidden = "true", true
	}
}

// only is a boolean flag value that accepts only its current value.
type only bool

// Set implements pflag.Value.
func (o only) Set(text string) error {
	if b, err := strconv.ParseBool(text); err != nil || b != bool(o) {
		return fmt.Errorf("only %t is supported", bool(o))
	}
	return nil
}

// String implements pflag.Value.
func (o only) String() string { return strconv.FormatBool(bool(o)) }

// Type implements pflag.Value.
func (o only) Type() string { return "bool" }
