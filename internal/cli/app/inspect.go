package app

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// InspectCommand returns the command `holdfast inspect`.
func InspectCommand(cli *command.CLI) *cobra.Command {
	var kind string
	cmd := command.Inspect(cli, "NAME", "Print details of an app, service, replica, node, image or volume as JSON", allNames,
		func(_ *api.Client, ctx context.Context, name string) (any, error) {
			return inspectName(ctx, cli, kind, name)
		})
	cmd.Example = "  holdfast inspect web.1\n" +
		"  holdfast inspect --type image nginx:1.27"
	cmd.Flags().StringVar(&kind, "type", "", "type of NAME, if it is ambiguous: app, service, replica, node, image or volume")
	return cmd
}

func allNames(ctx context.Context, cli *command.CLI) []string {
	names := append(command.ReplicaNames(ctx, cli), command.AppNames(ctx, cli)...)
	return slices.Concat(names, command.NodeNames(ctx, cli), command.ImageNames(ctx, cli), command.VolumeNames(ctx, cli))
}

// lookups lists the object kinds that inspect supports, in lookup order.
var lookups = []struct {
	kind string
	find func(context.Context, *command.CLI, string) (any, error)
}{
	{"service", findService},
	{"replica", func(ctx context.Context, cli *command.CLI, name string) (any, error) {
		return replicacmd.Resolve(ctx, cli, name)
	}},
	{"app", func(ctx context.Context, cli *command.CLI, name string) (any, error) { return cli.API().App(ctx, name) }},
	{"node", findNode},
	{"volume", func(ctx context.Context, cli *command.CLI, name string) (any, error) {
		return cli.API().Volume(ctx, name)
	}},
	{"image", func(ctx context.Context, cli *command.CLI, name string) (any, error) {
		return cli.API().Image(ctx, name)
	}},
}

func inspectName(ctx context.Context, cli *command.CLI, kind, name string) (any, error) {
	known := false
	for _, l := range lookups {
		if kind != "" && kind != l.kind {
			continue
		}
		known = true
		v, err := l.find(ctx, cli, name)
		if err == nil || !errors.Is(err, holdfast.ErrNotFound) {
			return v, err
		}
		if kind != "" {
			return nil, err
		}
	}
	if !known {
		return nil, command.Usagef("--type %s: want app, service, replica, node, image or volume", kind)
	}
	return nil, command.CheckName("app, service, replica, node, image or volume", name, allNames(ctx, cli))
}

func findService(ctx context.Context, cli *command.CLI, name string) (any, error) {
	found, err := cli.Services(ctx, nil, func(s api.ServiceView) bool { return s.Name == name })
	if err != nil {
		return nil, err
	}
	if len(found) > 0 {
		return serviceWithSpec(ctx, cli, found[0].App, name)
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "no service %q", name)
}

// serviceWithSpec returns a service together with its full desired release.
func serviceWithSpec(ctx context.Context, cli *command.CLI, app, name string) (any, error) {
	s, err := cli.API().Service(ctx, app, name)
	if err != nil {
		return nil, err
	}
	releases, err := cli.API().Releases(ctx, app, name)
	if err != nil {
		return nil, err
	}
	out := map[string]any{"service": s}
	for _, r := range releases {
		if r.Number == s.Release {
			out["release"] = r
		}
	}
	return out, nil
}

func findNode(ctx context.Context, cli *command.CLI, name string) (any, error) {
	nodes, err := cli.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		if n.ID == name || n.Name == name {
			return n, nil
		}
	}
	return nil, holdfast.Errorf(holdfast.ErrNotFound, "no node %q", name)
}
