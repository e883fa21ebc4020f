package cli

import (
	"errors"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) versionCommand() *cobra.Command {
	var short bool
	var f format
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the client and agent versions",
		Args:  args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case short:
				a.printf("%s\n", strings.TrimPrefix(a.Version, "v"))
				return nil
			case f.custom():
				return printRows(a, f, false, []versionRow{{a.Version}})
			}
			info, err := a.api().Info(cmd.Context())
			if err != nil && !errors.Is(err, holdfast.ErrUnavailable) && !a.noEndpoint() {
				return err
			}
			return a.printVersion(info, err == nil)
		},
	}
	cmd.Flags().BoolVar(&short, "short", false, "print only the client version")
	f.register(cmd)
	return cmd
}

// versionRow is the output of docker compose version.
type versionRow struct {
	Version string `json:"version"`
}

func (a *app) printVersion(info api.Info, answered bool) error {
	if a.json {
		out := map[string]any{"client": a.Version, "go": runtime.Version()}
		if answered {
			out["agent"] = info
		}
		return a.printJSON(out)
	}
	a.printf("client  %s (%s)\n", a.Version, runtime.Version())
	if answered {
		a.printf("agent   %s (pid %d, up %s, node %s, %s)\n", info.Version, info.PID, since(a.Now(), info.Started), info.Node, a.endpointName())
		return nil
	}
	if a.noEndpoint() {
		a.printf("agent   no cluster is selected\n")
		return nil
	}
	a.printf("agent   not responding on %s\n", a.endpointName())
	return nil
}
