package command

import (
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// AddGlobalFlags adds the flags that every command inherits from root.
func (cli *CLI) AddGlobalFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&cli.SocketFlag, "socket", "", "agent's socket (env HOLDFAST_SOCKET; default "+DefaultSocket+")")
	f.StringVar(&cli.ContextFlag, "context", "", "context to use, or local (env HOLDFAST_CONTEXT; default: the current context)")
	f.StringVar(&cli.node, "node", "", "HOST:PORT of the context's node to connect to (default: any)")
	f.BoolVar(&cli.JSON, "json", false, "print JSON, one document or one per line")
	f.BoolVar(&cli.noColor, "no-color", false, "disable colours (env NO_COLOR)")
}

// AddComposeFlags adds, hidden, the flags that docker compose accepts only before the command name.
func (cli *CLI) AddComposeFlags(root *cobra.Command) {
	f := root.Flags()
	f.Func("ansi", "", func(when string) error {
		cli.noColor = cli.noColor || when == "never"
		return OneOf(when, "auto", "never", "always")
	})
	f.Func("progress", "", func(how string) error {
		cli.plain, cli.Quiet = how == "plain", how == "quiet"
		return OneOf(how, "auto", "tty", "plain", "quiet")
	})
	f.Func("parallel", "", func(n string) (err error) {
		cli.most, err = strconv.Atoi(n)
		return err
	})
	NoopFlags(root, "compatibility")
	for _, name := range []string{"ansi", "progress", "parallel"} {
		f.Lookup(name).Hidden = true
	}
}

// NoProject annotates a command that concerns no app, although its parent does.
const NoProject = "no-project"

// AddProjectFlags adds the flags that select an app to cmd and its subcommands. A shorthand such as -f
// is added only where it is free.
func (cli *CLI) AddProjectFlags(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		cli.AddProjectFlags(sub)
	}
	if cmd.HasSubCommands() && !cmd.Runnable() || cmd.Annotations[NoProject] != "" {
		return
	}
	if cli.naming == nil {
		cli.naming = cli.namingFlags()
	}
	cli.naming.VisitAll(func(f *pflag.Flag) {
		own := *f
		if cmd.Flags().ShorthandLookup(f.Shorthand) != nil {
			own.Shorthand = ""
		}
		cmd.Flags().AddFlag(&own)
	})
	_ = cmd.RegisterFlagCompletionFunc("app", cli.CompleteApp) // the flag exists
}

func (cli *CLI) namingFlags() *pflag.FlagSet {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.StringVarP(&cli.App, "app", "p", "", "app name (env HOLDFAST_APP; default: from the Compose file, or the only app)")
	f.StringArrayVarP(&cli.Compose.Files, "file", "f", nil, "Compose file; repeat to merge several (default: compose.yaml here or above)")
	f.StringVar(&cli.Compose.ProjectDir, "project-directory", "", "base directory for relative paths (default: the first file's directory)")
	f.StringArrayVar(&cli.Compose.EnvFiles, "env-file", nil, "file of variables to use instead of .env")
	f.StringArrayVar(&cli.Compose.Profiles, "profile", nil, "profile to activate (env COMPOSE_PROFILES)")
	AliasFlag(f, "app", "project-name")
	return f
}
