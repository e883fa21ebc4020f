package command

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// completionTime bounds how long a shell waits for names.
const completionTime = 2 * time.Second

// NameSource lists names for shell completion. It returns none on an error.
type NameSource func(context.Context, *CLI) []string

// Complete returns a shell completion for names, omitting those already on the command line. It
// offers nothing if the agent is unreachable.
func (cli *CLI) Complete(most int, names NameSource) cobra.CompletionFunc {
	return func(cmd *cobra.Command, given []string, _ string) ([]string, cobra.ShellCompDirective) {
		if most >= 0 && len(given) >= most {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx, cancel := context.WithTimeout(cmp.Or(cmd.Context(), context.Background()), completionTime)
		defer cancel()
		out := slices.DeleteFunc(names(ctx, cli), func(n string) bool { return slices.Contains(given, n) })
		return out, cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteApp completes --app. It ignores the arguments, because a service can have the name of its app.
func (cli *CLI) CompleteApp(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return cli.Complete(-1, AppNames)(cmd, nil, prefix)
}

// NamesOf returns the name of each element of all.
func NamesOf[T any](all []T, name func(T) string) (names []string) {
	for _, v := range all {
		names = append(names, name(v))
	}
	return names
}

// ServiceNames lists the services of the selected app, or of all apps.
func ServiceNames(ctx context.Context, cli *CLI) []string { return ServiceNamesIf(nil)(ctx, cli) }

// ServiceNamesIf is ServiceNames for the services that keep accepts, or for all if keep is nil.
func ServiceNamesIf(keep func(api.ServiceView) bool) NameSource {
	return func(ctx context.Context, cli *CLI) []string {
		services, _ := cli.Services(ctx, nil, keep)
		return NamesOf(services, func(s api.ServiceView) string { return s.Name })
	}
}

// ReplicaNames lists the ways to name a replica: SERVICE, SERVICE.SLOT and its ID.
func ReplicaNames(ctx context.Context, cli *CLI) []string {
	names := ServiceNames(ctx, cli)
	services, _ := cli.Services(ctx, nil, nil)
	for _, s := range services {
		for _, r := range s.Replicas {
			if !r.Status.State.Ended() {
				names = append(names, s.Name+"."+strconv.Itoa(r.Slot), r.ID)
			}
		}
	}
	return names
}

// AppNames lists the deployed apps.
func AppNames(ctx context.Context, cli *CLI) []string {
	apps, _ := cli.Apps(ctx)
	return NamesOf(apps, func(v api.AppView) string { return v.Name })
}

// ImageNames lists the node's images.
func ImageNames(ctx context.Context, cli *CLI) []string {
	images, _ := cli.API().Images(ctx)
	return NamesOf(images, func(i api.Image) string { return i.Name })
}

// VolumeNames lists the volumes.
func VolumeNames(ctx context.Context, cli *CLI) []string {
	volumes, _ := cli.API().Volumes(ctx)
	return NamesOf(volumes, func(v api.VolumeInfo) string { return v.Name })
}

// SnapshotNames lists the volumes, and their snapshots as VOLUME@SNAPSHOT.
func SnapshotNames(ctx context.Context, cli *CLI) []string {
	names := VolumeNames(ctx, cli)
	snapshots, _ := cli.API().Snapshots(ctx, "")
	return append(names, NamesOf(snapshots, func(s api.VolumeSnapshot) string { return s.Volume + "@" + s.ID })...)
}

// NodeNames lists the nodes.
func NodeNames(ctx context.Context, cli *CLI) []string {
	nodes, _ := cli.API().Nodes(ctx)
	return NamesOf(nodes, func(n holdfast.Node) string { return n.Name })
}
