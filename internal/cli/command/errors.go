package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/sys/suggest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Exit codes, as docs/reference/cli.md lists them.
const (
	ExitOK          = 0
	ExitFailed      = 1
	ExitUsage       = 2 // invalid flags, arguments or files
	ExitNotFound    = 3
	ExitConflict    = 4
	ExitUnavailable = 5 // the agent or one of its dependencies is unavailable
	ExitRollout     = 6 // a rollout failed or was rolled back
	ExitUnsupported = 7
	ExitForbidden   = 8 // permission denied, or the user was removed
	ExitInterrupted = 130

	ExitNotExecutable = 126 // exec: not executable, as in a shell
	ExitNoProgram     = 127 // exec: command not found, as in a shell
)

// ExitError makes the program exit with a specific code. If the text is empty, nothing is printed.
type ExitError struct {
	Code int
	Text string
}

func (e *ExitError) Error() string { return e.Text }

// SilenceInterrupt suppresses the error message for ctrl-c, which is the normal way to stop watching.
func SilenceInterrupt(err error) error {
	if errors.Is(err, context.Canceled) {
		return &ExitError{Code: ExitInterrupted}
	}
	return err
}

// Usagef returns the error for a wrong flag or argument. Its exit code is ExitUsage.
func Usagef(format string, args ...any) error {
	return &ExitError{ExitUsage, fmt.Sprintf(format, args...)}
}

// ExitCode returns the exit code for err.
func ExitCode(err error) int {
	var exit *ExitError
	if err == nil {
		return ExitOK
	}
	if errors.As(err, &exit) {
		return exit.Code
	}
	if _, ok := errors.AsType[*deploy.RolloutError](err); ok {
		return ExitRollout
	}
	if errors.Is(err, context.Canceled) {
		return ExitInterrupted
	}
	//nolint:errorlint // KindOf returns the sentinel itself
	switch holdfast.KindOf(err) {
	case holdfast.ErrInvalid:
		return ExitUsage
	case holdfast.ErrNotFound:
		return ExitNotFound
	case holdfast.ErrConflict:
		return ExitConflict
	case holdfast.ErrUnavailable:
		return ExitUnavailable
	case holdfast.ErrUnsupported:
		return ExitUnsupported
	case holdfast.ErrForbidden:
		return ExitForbidden
	}
	return ExitFailed
}

// Args checks the number of arguments, which are named as in the command's usage line.
func Args(least, most int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, given []string) error {
		names := ArgNames(cmd.Use)
		if len(given) < least {
			return Usagef("%s needs %s: %s", cmd.CommandPath(), names[len(given)], cmd.UseLine())
		}
		if most >= 0 && len(given) > most {
			return Usagef("%s takes no argument %q: %s", cmd.CommandPath(), given[most], cmd.UseLine())
		}
		return nil
	}
}

// ArgNames returns the arguments of a usage line, without brackets.
func ArgNames(use string) []string {
	var names []string
	for _, word := range strings.Fields(use)[1:] {
		if word = strings.Trim(word, "[]."); word != "" && word != "--" {
			names = append(names, word)
		}
	}
	return names
}

// composeAlternatives maps unsupported docker compose commands to their alternatives.
var composeAlternatives = map[string]string{
	"commit":  "changes to a container are lost with the next release: put them in the Dockerfile",
	"export":  "holdfast cp SERVICE:/ - writes a replica's files as a tar",
	"publish": "share the Compose file through Git or similar",
	"unpause": "use holdfast service resume for a rollout, or holdfast kill --signal CONT for a process",
}

// Shortcut annotates a hidden top-level command that is also a subcommand of a noun. The value is its spelling with the noun.
const Shortcut = "shortcut"

// Unknown handles the arguments of a command that only groups subcommands.
func Unknown(cmd *cobra.Command, given []string) error {
	if len(given) == 0 {
		return cmd.Help()
	}
	if what := composeAlternatives[given[0]]; what != "" && cmd == cmd.Root() {
		return Usagef("%s has no command %q: %s", cmd.CommandPath(), given[0], what)
	}
	var known, below []string
	long := map[string]string{} // the spellings of shortcuts
	for _, sub := range cmd.Commands() {
		if !sub.IsAvailableCommand() && sub.Annotations[Shortcut] == "" {
			continue
		}
		long[sub.Name()] = sub.Annotations[Shortcut]
		known = append(known, sub.Name())
		known = append(known, sub.Aliases...)
		for _, deep := range sub.Commands() {
			if deep.Name() == given[0] {
				below = append(below, strconv.Quote(cmp.Or(long[sub.Name()], sub.Name())+" "+deep.Name()))
			}
		}
	}
	if len(below) > 0 {
		return Usagef("%s has no command %q: did you mean %s?", cmd.CommandPath(), given[0], strings.Join(below, " or "))
	}
	slices.Sort(known)
	if near := suggest.Nearest(given[0], known); near != "" {
		return Usagef("%s has no command %q: did you mean %q?", cmd.CommandPath(), given[0], cmp.Or(long[near], near))
	}
	return Usagef("%s has no command %q (see %s --help)", cmd.CommandPath(), given[0], cmd.CommandPath())
}

// CheckName returns an error with a suggestion if name is not in known. The suggestion may also
// come from others.
func CheckName(noun, name string, known []string, others ...string) error {
	if slices.Contains(known, name) {
		return nil
	}
	text := fmt.Sprintf("no %s %q", noun, name)
	if near := suggest.Nearest(name, append(others, known...)); near != "" {
		text += ": did you mean " + near + "?"
	} else if len(known) > 0 {
		text += ": available: " + strings.Join(known, ", ")
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "%s", text)
}

// Advise returns the error's text with a hint on how to fix it.
func (cli *CLI) Advise(err error) string {
	text := err.Error()
	if errors.Is(err, context.Canceled) {
		return "interrupted"
	}
	if cli.OnLinux() && errors.Is(err, holdfast.ErrUnavailable) && strings.HasPrefix(text, "no agent is listening on") && !strings.Contains(text, ": ") {
		text += ": holdfast up starts one, holdfast agent runs one in the foreground"
	}
	return text
}
