package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// projectRow is an app as docker compose ls would show it.
type projectRow struct{ Name, Status, ConfigFiles string }

// lsFlags say which apps ls lists, and how.
type lsFlags struct {
	all, quiet bool
	filter     string
	format     format
}

func (a *app) lsCommand() *cobra.Command {
	var f lsFlags
	cmd := &cobra.Command{
		Use: "ls", Short: "List running apps", Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.ls(cmd.Context(), f) },
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.all, "all", "a", false, "include stopped apps")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only names")
	fl.StringVar(&f.filter, "filter", "", "name=TEXT: only apps whose name contains TEXT")
	f.format.register(cmd)
	return cmd
}

func (a *app) ls(ctx context.Context, f lsFlags) error {
	part, ok := strings.CutPrefix(f.filter, "name=")
	if f.filter != "" && !ok {
		return usage("--filter %s: want name=TEXT", f.filter)
	}
	apps, err := a.apps(ctx)
	if err != nil {
		return err
	}
	listed, rows := []api.AppView{}, []projectRow{}
	t := newTable("APP", "STATUS", "SERVICES", "DEPLOYED")
	for _, v := range apps {
		status, runs := appStatus(v, f.all)
		if !strings.Contains(v.Name, part) || !runs && !f.all || a.name != "" && a.name != v.Name {
			continue
		}
		listed, rows = append(listed, v), append(rows, projectRow{Name: v.Name, Status: status})
		t.row(v.Name, status, fmt.Sprint(len(v.Services)), since(a.Now(), v.Updated)+" ago")
	}
	switch {
	case a.json:
		return a.printJSON(listed)
	case f.quiet:
		for _, r := range rows {
			a.printf("%s\n", r.Name)
		}
		return nil
	case f.format.custom():
		return printRows(a, f.format, true, rows)
	}
	return t.write(a.Stdout)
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
			count[containerState(r)]++
		}
	}
	var out []string
	for _, state := range slices.Sorted(maps.Keys(count)) {
		out = append(out, fmt.Sprintf("%s(%d)", state, count[state]))
	}
	return strings.Join(out, ", "), count["created"]+count["running"]+count["unknown"] > 0
}
