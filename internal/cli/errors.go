package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/sys/suggest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Exit codes, as docs/reference/cli.md lists them.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2 // invalid flags, arguments or files
	exitNotFound    = 3
	exitConflict    = 4
	exitUnavailable = 5 // the agent or one of its dependencies is unavailable
	exitRollout     = 6 // a rollout failed or was rolled back
	exitUnsupported = 7
	exitForbidden   = 8 // permission denied, or the user was removed
	exitInterrupted = 130

	exitNotExecutable = 126 // exec: not executable, as in a shell
	exitNoProgram     = 127 // exec: command not found, as in a shell
)

// exitError makes the program exit with a specific code. If the text is empty, nothing is printed.
type exitError struct {
	code int
	text string
}

func (e *exitError) Error() string { return e.text }

// silenceInterrupt suppresses the error message for ctrl-c, which is the normal way to stop watching.
func silenceInterrupt(err error) error {
	if errors.Is(err, context.Canceled) {
		return &exitError{code: exitInterrupted}
	}
	return err
}

// usage is the error for wrong flags and arguments.
func usage(format string, args ...any) error {
	return &exitError{exitUsage, fmt.Sprintf(format, args...)}
}

// exitCode returns the exit code for err.
func exitCode(err error) int {
	var exit *exitError
	if err == nil {
		return exitOK
	}
	if errors.As(err, &exit) {
		return exit.code
	}
	if _, ok := errors.AsType[*deploy.RolloutError](err); ok {
		return exitRollout
	}
	if errors.Is(err, context.Canceled) {
		return exitInterrupted
	}
	//nolint:errorlint // KindOf returns the sentinel itself
	switch holdfast.KindOf(err) {
	case holdfast.ErrInvalid:
		return exitUsage
	case holdfast.ErrNotFound:
		return exitNotFound
	case holdfast.ErrConflict:
		return exitConflict
	case holdfast.ErrUnavailable:
		return exitUnavailable
	case holdfast.ErrUnsupported:
		return exitUnsupported
	case holdfast.ErrForbidden:
		return exitForbidden
	}
	return exitFailed
}

// args checks the number of arguments, which are named as in the command's usage line.
func args(least, most int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, given []string) error {
		names := argNames(cmd.Use)
		if len(given) < least {
			return usage("%s needs %s: %s", cmd.CommandPath(), names[len(given)], cmd.UseLine())
		}
		if most >= 0 && len(given) > most {
			return usage("%s takes no argument %q: %s", cmd.CommandPath(), given[most], cmd.UseLine())
		}
		return nil
	}
}

// argNames returns the arguments of a usage line, without brackets.
func argNames(use string) []string {
	var names []string
	for _, word := range strings.Fields(use)[1:] {
		if word = strings.Trim(word, "[]."); word != "" && word != "--" {
			names = append(names, word)
		}
	}
	return names
}

// isEarlyFlagError reports whether err is a pflag error for a flag before the command name. Cobra does not
// pass those to flagError.
func isEarlyFlagError(err error) bool {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	return errors.As(err, &unknown) || errors.As(err, &invalid)
}

// flagError explains a flag that pflag refused.
func flagError(cmd *cobra.Command, err error) error {
	if given := cmd.Flags().Args(); cmd.HasSubCommands() && len(argNames(cmd.Use)) == 0 && len(given) > 0 {
		return unknownCommand(cmd, given) // the flags of an unknown command are unknown too
	}
	var missing *pflag.NotExistError
	if !errors.As(err, &missing) {
		return usage("%s (see %s --help)", err, cmd.CommandPath())
	}
	name := missing.GetSpecifiedName()
	if missing.GetSpecifiedShortnames() != "" {
		return usage("%s has no flag -%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
	}
	var known []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			known = append(known, f.Name)
		}
	})
	if near := suggest.Nearest(name, known); near != "" {
		return usage("%s has no flag --%s: did you mean --%s?", cmd.CommandPath(), name, near)
	}
	return usage("%s has no flag --%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
}

// composeAlternatives maps unsupported docker compose commands to their alternatives.
var composeAlternatives = map[string]string{
	"commit":  "changes to a container are lost with the next release: put them in the Dockerfile",
	"export":  "holdfast cp SERVICE:/ - writes a replica's files as a tar",
	"publish": "share the Compose file through Git or similar",
	"unpause": "use holdfast resume for a rollout, or holdfast kill --signal CONT for a process",
}

// unknownCommand handles the arguments of a command that only groups subcommands.
func unknownCommand(cmd *cobra.Command, given []string) error {
	if len(given) == 0 {
		return cmd.Help()
	}
	if what := composeAlternatives[given[0]]; what != "" && cmd == cmd.Root() {
		return usage("%s has no command %q: %s", cmd.CommandPath(), given[0], what)
	}
	var known, below []string
	for _, sub := range cmd.Commands() {
		if !sub.IsAvailableCommand() {
			continue
		}
		known = append(known, sub.Name())
		known = append(known, sub.Aliases...)
		for _, deep := range sub.Commands() {
			if deep.Name() == given[0] {
				below = append(below, strconv.Quote(sub.Name()+" "+deep.Name()))
			}
		}
	}
	if len(below) > 0 {
		return usage("%s has no command %q: did you mean %s?", cmd.CommandPath(), given[0], strings.Join(below, " or "))
	}
	slices.Sort(known)
	if near := suggest.Nearest(given[0], known); near != "" {
		return usage("%s has no command %q: did you mean %q?", cmd.CommandPath(), given[0], near)
	}
	return usage("%s has no command %q (see %s --help)", cmd.CommandPath(), given[0], cmd.CommandPath())
}
