package cli

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
)

// helpWidth is the number of columns that holdfast --help may use.
const helpWidth = 100

// helpSection is a list of commands in holdfast --help.
type helpSection struct {
	title            string
	described, named []*cobra.Command
}

// setHelp gives root a help that fits on one screen. Its subcommands keep cobra's help.
func setHelp(root *cobra.Command, sections []helpSection) {
	standard := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd != root {
			standard(cmd, args)
			return
		}
		w := root.OutOrStdout()
		fmt.Fprintf(w, "%s\nUsage: holdfast [flags] COMMAND\n", root.Short)
		for _, s := range sections {
			s.print(w)
		}
		fmt.Fprint(w, "\nCommon flags: -p/--app, -f/--file, --context, --json. See holdfast COMMAND --help for all flags.\n")
	})
}

// addHelpCommand adds cobra's command help, changed to refuse an unknown command and to work without a valid context.
func addHelpCommand(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // it was just added
	help.Short = "Print the help of a command"
	help.PersistentPreRun = func(*cobra.Command, []string) {}
	help.RunE = func(_ *cobra.Command, given []string) error {
		cmd, rest, err := root.Find(given)
		if err != nil {
			return err
		}
		if len(rest) > 0 && cmd.HasSubCommands() && len(command.ArgNames(cmd.Use)) == 0 {
			return command.Unknown(cmd, rest)
		}
		cmd.InitDefaultHelpFlag()
		return cmd.Help()
	}
}

func (s helpSection) print(w io.Writer) {
	fmt.Fprintf(w, "\n%s:\n", s.title)
	for _, cmd := range s.described {
		fmt.Fprintf(w, "  %-10s%s\n", cmd.Name(), cmd.Short)
	}
	if len(s.named) == 0 {
		return
	}
	line := "  Also:    "
	for _, cmd := range s.named {
		if len(line)+len(" "+cmd.Name()+",") > helpWidth {
			fmt.Fprintln(w, line)
			line = strings.Repeat(" ", 11)
		}
		line += " " + cmd.Name() + ","
	}
	fmt.Fprintln(w, strings.TrimSuffix(line, ","))
}
