package app

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// projectRow is an app as docker compose ls would show it.
type projectRow struct{ Name, Status, ConfigFiles string }

// lsFlags say which apps ls lists, and how.
type lsFlags struct {
	all, quiet bool
	filter     string
	format     command.Format
}

// LsCommand returns the command `holdfast ls`.
func LsCommand(cli *command.CLI) *cobra.Command {
	var f lsFlags
	cmd := &cobra.Command{
		Use: "ls", Short: "List running apps", Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return ls(cmd.Context(), cli, f) },
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.all, "all", "a", false, "include stopped apps")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only names")
	fl.StringVar(&f.filter, "filter", "", "name=TEXT: only apps whose name contains TEXT")
	f.format.Register(cmd)
	return cmd
}

func ls(ctx context.Context, cli *command.CLI, f lsFlags) error {
	part, ok := strings.CutPrefix(f.filter, "name=")
	if f.filter != "" && !ok {
		return command.Usagef("--filter %s: want name=TEXT", f.filter)
	}
	apps, err := cli.Apps(ctx)
	if err != nil {
		return err
	}
	listed, rows := []api.AppView{}, []projectRow{}
	t := output.NewTable("APP", "STATUS", "SERVICES", "DEPLOYED")
	for _, v := range apps {
		status, runs := appStatus(v, f.all)
		if !strings.Contains(v.Name, part) || !runs && !f.all || cli.App != "" && cli.App != v.Name {
			continue
		}
		listed, rows = append(listed, v), append(rows, projectRow{Name: v.Name, Status: status})
		t.AddRow(v.Name, status, fmt.Sprint(len(v.Services)), output.Age(cli.Now(), v.Updated)+" ago")
	}
	switch {
	case cli.JSON:
		return cli.PrintJSON(listed)
	case f.quiet:
		for _, r := range rows {
			cli.Printf("%s\n", r.Name)
		}
		return nil
	case f.format.IsCustom():
		return command.PrintRows(cli, f.format, true, rows)
	}
	return t.Write(cli.Stdout)
}

// appStatus counts an app's replicas by docker compose state. If all is set, it includes exited
// replicas.
func appStatus(v api.AppView, all bool) (text string, runs bool) {
	count := map[string]int{}
	for _, s := range v.Services {
		for _, r := range s.Replicas {
			if r.Status.State.Ended() && (!all || r.Desired == holdfast.Stop) {
				continue // skip replaced replicas
			}
			count[replicacmd.ContainerState(r)]++
		}
	}
	var out []string
	for _, state := range slices.Sorted(maps.Keys(count)) {
		out = append(out, fmt.Sprintf("%s(%d)", state, count[state]))
	}
	return strings.Join(out, ", "), count["created"]+count["running"]+count["unknown"] > 0
}
