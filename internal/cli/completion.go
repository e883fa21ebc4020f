package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
)

func completionCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "completion bash|zsh|fish",
		Short: "Print a shell completion script",
		Long:  "The bash script needs the package bash-completion.",
		Example: "  holdfast completion bash > /etc/bash_completion.d/holdfast\n" +
			"  holdfast completion zsh > \"${fpath[1]}/_holdfast\"\n" +
			"  holdfast completion fish > ~/.config/fish/completions/holdfast.fish",
		Args:      command.Args(1, 1),
		ValidArgs: []string{"bash", "zsh", "fish"},
		RunE: func(cmd *cobra.Command, given []string) error {
			var err error
			switch given[0] {
			case "bash":
				err = cmd.Root().GenBashCompletionV2(cli.Stdout, true)
			case "zsh":
				err = cmd.Root().GenZshCompletion(cli.Stdout)
			case "fish":
				err = cmd.Root().GenFishCompletion(cli.Stdout, true)
			default:
				return command.Usagef("no completion for shell %q: want bash, zsh or fish", given[0])
			}
			if err != nil {
				return fmt.Errorf("write completion: %w", err)
			}
			return nil
		},
	}
}
