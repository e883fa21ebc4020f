package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/sys/suggest"
)

// Main runs the command that args name and returns the program's exit code.
func Main(ctx context.Context, env command.Env, args []string) int {
	cli := &command.CLI{Env: env}
	defer output.EnableEscapes(env.Stdout, env.Stderr)()
	root := newRoot(cli)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	if isEarlyFlagError(err) {
		err = flagError(root, err)
	}
	cli.Close()
	if err != nil && err.Error() != "" {
		fmt.Fprintf(env.Stderr, "%s %s\n", cli.ErrStyle().Red("holdfast:"), cli.Advise(err))
	}
	return command.ExitCode(err)
}

// newRoot returns the holdfast command with all its subcommands.
func newRoot(cli *command.CLI) *cobra.Command {
	root := &cobra.Command{
		Use:           "holdfast",
		Short:         "Run stateless and stateful servers from a Compose file, on one machine or many",
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
		RunE:          command.Unknown,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkOS(cli, cmd); err != nil {
				return err
			}
			_, err := cli.Endpoint()
			return cmp.Or(err, checkEngine(cli, cmd))
		},
	}
	root.SetIn(cli.Stdin)
	root.SetOut(cli.Stdout)
	root.SetErr(cli.Stderr)
	root.SetFlagErrorFunc(flagError)
	root.CompletionOptions.DisableDefaultCmd = true
	cli.AddGlobalFlags(root)
	root.TraverseChildren = true // flags that name an app may stand before the command, as with docker compose
	cli.AddComposeFlags(root)
	cli.AddProjectFlags(root)
	addCommands(cli, root)
	addHelpCommand(root)
	mergeFlags(root)
	return root
}

// mergeFlags adds each command's inherited flags to its own. Finding the command name among the
// arguments requires knowing which flags take a value.
func mergeFlags(cmd *cobra.Command) {
	cmd.InheritedFlags()
	for _, sub := range cmd.Commands() {
		mergeFlags(sub)
	}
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
	if given := cmd.Flags().Args(); cmd.HasSubCommands() && len(command.ArgNames(cmd.Use)) == 0 && len(given) > 0 {
		return command.Unknown(cmd, given) // the flags of an unknown command are unknown too
	}
	var missing *pflag.NotExistError
	if !errors.As(err, &missing) {
		return command.Usagef("%s (see %s --help)", err, cmd.CommandPath())
	}
	name := missing.GetSpecifiedName()
	if missing.GetSpecifiedShortnames() != "" {
		return command.Usagef("%s has no flag -%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
	}
	var known []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			known = append(known, f.Name)
		}
	})
	if near := suggest.Nearest(name, known); near != "" {
		return command.Usagef("%s has no flag --%s: did you mean --%s?", cmd.CommandPath(), name, near)
	}
	return command.Usagef("%s has no flag --%s (see %s --help)", cmd.CommandPath(), name, cmd.CommandPath())
}
