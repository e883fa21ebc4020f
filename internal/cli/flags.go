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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
)

// span is a time that a flag takes: whole seconds, as docker compose has them, or a duration. Nil: none was given.
type span struct{ given *holdfast.Duration }

// Set implements pflag.Value.
func (s *span) Set(text string) error {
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
func (s *span) String() string {
	if s.given == nil {
		return ""
	}
	return s.given.String()
}

// Type implements pflag.Value.
func (s *span) Type() string { return "seconds" }

// grace is how long replicas have for their end.
type grace struct{ span }

func (g *grace) register(cmd *cobra.Command) {
	cmd.Flags().VarP(g, "timeout", "t", "time from the stop signal to SIGKILL (default: stop_grace_period of the file)")
}

// of makes call a verb whose replicas end within g.
func (g *grace) of(call func(ctx context.Context, app, service string, grace *holdfast.Duration) (api.Changes, error)) serviceCall {
	return func(ctx context.Context, app, service string) (api.Changes, error) {
		return call(ctx, app, service, g.given)
	}
}

// waiting is whether a command waits until services are as it wants them, and for how long.
type waiting struct {
	detach, wait bool
	most         span
	starts       bool // with detach it still waits until replicas have started
}

func (w *waiting) register(cmd *cobra.Command) {
	fl := cmd.Flags()
	when := "return when the change is accepted, without waiting"
	if w.starts {
		when = "return when all replicas have started, without waiting for the last to be healthy"
	}
	fl.BoolVarP(&w.detach, "detach", "d", false, when)
	fl.BoolVar(&w.wait, "wait", false, "wait with --detach, too, and fail if a service of the app is unhealthy")
	fl.Var(&w.most, "wait-timeout", "give up waiting after this long (default: wait for an outcome)")
}

// detached reports whether no outcome is waited for.
func (w *waiting) detached() bool { return w.detach && !w.wait }

// not reports whether there is nothing to wait for.
func (w *waiting) not() bool { return w.detached() && !w.starts }

// within returns ctx with the end that the user gave it.
func (w *waiting) within(ctx context.Context) (context.Context, context.CancelFunc) {
	if w.most.given == nil || *w.most.given == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, w.most.given.Std())
}

// oneOf is the error of a flag's value that is none of words.
func oneOf(value string, words ...string) error {
	if slices.Contains(words, value) {
		return nil
	}
	return fmt.Errorf("want %s", strings.Join(words, ", "))
}

// indexFlag adds another way to write SERVICE.2.
func indexFlag(cmd *cobra.Command, index *int) {
	cmd.Flags().IntVar(index, "index", 0, "slot of SERVICE's replica, as in SERVICE.2")
}

// atIndex is ref, or its replica in the slot that --index names.
func atIndex(ref string, index int) string {
	if index == 0 {
		return ref
	}
	return logName(ref, index)
}

// also gives a flag docker compose's name for it as well. Help leaves it out.
func also(flags *pflag.FlagSet, name, theirs string) {
	f := *flags.Lookup(name)
	f.Name, f.Shorthand, f.Hidden = theirs, "", true
	flags.AddFlag(&f)
}

// anyway adds flags of docker compose's that ask for what is done anyway, so that scripts need no change: "quiet-pull", "y|yes" with a
// short form, "menu=false". Help leaves them out, and docs/reference/docker-compose.md lists them.
func anyway(cmd *cobra.Command, flags ...string) {
	for _, text := range flags {
		name, no := strings.CutSuffix(text, "=false")
		short, long, both := strings.Cut(name, "|")
		if !both {
			short, long = "", name
		}
		f := cmd.Flags().VarPF(only(!no), long, short, "changes nothing: it is so anyway")
		f.NoOptDefVal, f.Hidden = "true", true
	}
}

// only is the value of a flag that can have no other.
type only bool

// Set implements pflag.Value.
func (o only) Set(text string) error {
	if b, err := strconv.ParseBool(text); err != nil || b != bool(o) {
		return fmt.Errorf("it is always %t here", bool(o))
	}
	return nil
}

// String implements pflag.Value.
func (o only) String() string { return strconv.FormatBool(bool(o)) }

// Type implements pflag.Value.
func (o only) Type() string { return "bool" }
