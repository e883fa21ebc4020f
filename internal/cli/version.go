package cli

import (
	"errors"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func versionCommand(cli *command.CLI) *cobra.Command {
	var short bool
	var f command.Format
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the client and agent versions",
		Args:  command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case short:
				cli.Printf("%s\n", strings.TrimPrefix(cli.Version, "v"))
				return nil
			case f.IsCustom():
				return command.PrintRows(cli, f, false, []versionRow{{cli.Version}})
			}
			info, err := cli.API().Info(cmd.Context())
			if err != nil && !errors.Is(err, holdfast.ErrUnavailable) && !cli.NoEndpoint() {
				return err
			}
			return printVersion(cli, info, err == nil)
		},
	}
	cmd.Flags().BoolVar(&short, "short", false, "print only the client version")
	f.Register(cmd)
	return cmd
}

// versionRow is the output of docker compose version.
type versionRow struct {
	Version string `json:"version"`
}

func printVersion(cli *command.CLI, info api.Info, answered bool) error {
	if cli.JSON {
		out := map[string]any{"client": cli.Version, "go": runtime.Version()}
		if answered {
			out["agent"] = info
		}
		return cli.PrintJSON(out)
	}
	cli.Printf("client  %s (%s)\n", cli.Version, runtime.Version())
	if answered {
		cli.Printf("agent   %s (pid %d, up %s, node %s, %s)\n", info.Version, info.PID, output.Age(cli.Now(), info.Started), info.Node, cli.EndpointName())
		return nil
	}
	if cli.NoEndpoint() {
		cli.Printf("agent   no cluster is selected\n")
		return nil
	}
	cli.Printf("agent   not responding on %s\n", cli.EndpointName())
	return nil
}
