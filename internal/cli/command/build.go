package command

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
)

// Group returns a command that only groups subcommands.
func Group(name, short string, subcommands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: name, Short: short, Args: cobra.ArbitraryArgs, RunE: Unknown}
	cmd.AddCommand(subcommands...)
	return cmd
}

// List returns a noun's subcommand ls. It prints the result of fetch as JSON with --json, and otherwise passes it to show.
func List[T any](cli *CLI, short string, fetch func(*api.Client, context.Context) ([]T, error), show func([]T) error) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: short, Args: Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := fetch(cli.API(), cmd.Context())
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(all)
			}
			return show(all)
		},
	}
}

// Remove returns a noun's subcommand rm, which calls remove for each argument. argument names them in the usage line.
func Remove(cli *CLI, argument, short string, names NameSource, remove func(c *api.Client, ctx context.Context, name string) error) *cobra.Command {
	return &cobra.Command{
		Use: "rm " + argument + "...", Aliases: []string{"remove"}, Short: short,
		Args: Args(1, -1), ValidArgsFunction: cli.Complete(-1, names),
		RunE: func(cmd *cobra.Command, given []string) error {
			return cli.RemoveEach(given, func(name string) error { return remove(cli.API(), cmd.Context(), name) })
		},
	}
}

// Inspect returns a subcommand inspect, which prints the result of get for each argument as one JSON array.
func Inspect[T any](cli *CLI, argument, short string, names NameSource, get func(c *api.Client, ctx context.Context, name string) (T, error)) *cobra.Command {
	return &cobra.Command{
		Use: "inspect " + argument + "...", Short: short, Args: Args(1, -1), ValidArgsFunction: cli.Complete(-1, names),
		RunE: func(cmd *cobra.Command, given []string) error {
			var out []T
			for _, name := range given {
				v, err := get(cli.API(), cmd.Context(), name)
				if err != nil {
					return err
				}
				out = append(out, v)
			}
			return cli.PrintJSON(out)
		},
	}
}

// InApp returns a RunE that calls run with the current app's name.
func (cli *CLI) InApp(run func(ctx context.Context, app string, given []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, given []string) error {
		app, err := cli.AppName(cmd.Context())
		if err != nil {
			return err
		}
		return run(cmd.Context(), app, given)
	}
}
