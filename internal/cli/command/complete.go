package command

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
)

// completionTime bounds how long a shell waits for names.
const completionTime = 2 * time.Second

// Complete returns a shell completion for names, omitting those already on the command line. It
// offers nothing if the agent is unreachable.
func (cli *CLI) Complete(most int, names func(context.Context, *CLI) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, given []string, _ string) ([]string, cobra.ShellCompDirective) {
		if most >= 0 && len(given) >= most {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx := cmd.Context()
		if ctx == nil {
			ctx = context.Background()
		}
		ctx, cancel := context.WithTimeout(ctx, completionTime)
		defer cancel()
		out := slices.DeleteFunc(names(ctx, cli), func(n string) bool { return slices.Contains(given, n) })
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// ServiceNames lists the services of the selected app, or of all apps. Like each source for Complete, it returns none on an error.
func ServiceNames(ctx context.Context, cli *CLI) []string {
	var names []string
	for _, v := range cli.AppViewsOrNone(ctx) {
		for _, s := range v.Services {
			names = append(names, s.Name)
		}
	}
	return names
}

// ReplicaNames lists the ways to name a replica: SERVICE, SERVICE.SLOT and its ID.
func ReplicaNames(ctx context.Context, cli *CLI) []string {
	names := ServiceNames(ctx, cli)
	for _, v := range cli.AppViewsOrNone(ctx) {
		for _, s := range v.Services {
			for _, r := range s.Replicas {
				if !r.Status.State.Ended() {
					names = append(names, s.Name+"."+strconv.Itoa(r.Slot), r.ID)
				}
			}
		}
	}
	return names
}

// AppNames lists the deployed apps.
func AppNames(ctx context.Context, cli *CLI) []string {
	apps, err := cli.Apps(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, v := range apps {
		names = append(names, v.Name)
	}
	return names
}

// ImageNames lists the node's images.
func ImageNames(ctx context.Context, cli *CLI) []string {
	images, err := cli.API().Images(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, i := range images {
		names = append(names, i.Name)
	}
	return names
}

// VolumeNames lists the volumes.
func VolumeNames(ctx context.Context, cli *CLI) []string {
	volumes, err := cli.API().Volumes(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, v := range volumes {
		names = append(names, v.Name)
	}
	return names
}

// SnapshotNames lists the volumes, and their snapshots as VOLUME@SNAPSHOT.
func SnapshotNames(ctx context.Context, cli *CLI) []string {
	names := VolumeNames(ctx, cli)
	all, err := cli.API().Snapshots(ctx, "")
	if err != nil {
		return names
	}
	for _, s := range all {
		names = append(names, s.Volume+"@"+s.ID)
	}
	return names
}

// AppViewsOrNone is AppViews for completions, which show no errors.
func (cli *CLI) AppViewsOrNone(ctx context.Context) []api.AppView {
	views, err := cli.AppViews(ctx)
	if err != nil {
		return nil
	}
	return views
}

// NodeNames lists the nodes.
func NodeNames(ctx context.Context, cli *CLI) []string {
	nodes, err := cli.API().Nodes(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return names
}
