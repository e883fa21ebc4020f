// Package node implements `holdfast node`: it adds, lists, drains and removes nodes. It also has the commands that check this
// machine and prepare it for virtual machines.
package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast node`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("node", "Manage the cluster's nodes, and check this machine",
		addCommand(cli), listCommand(cli), drainCommand(cli),
		command.Inspect(cli, "NODE", "Print details of nodes as JSON", command.NodeNames, (*api.Client).Node),
		nodeVerb(cli, "undrain", "Allow scheduling on a drained node again"),
		nodeVerb(cli, "promote", "Make a node a member, which stores the cluster state"),
		nodeVerb(cli, "demote", "Make a node a worker, which does not store the cluster state"),
		labelCommand(cli), removeCommand(cli), DoctorCommand(cli), VMCommand(cli),
	)
}

func listCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the nodes", Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := cli.API().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			return printNodes(cli, v)
		},
	}
}

func printNodes(cli *command.CLI, v api.ClusterView) error {
	if cli.JSON {
		return cli.PrintJSON(v.Nodes)
	}
	t := output.NewTable("NODE", "ID", "STATE", "ROLE", "REPLICAS", "ADDRESS", "VERSION", "VM", "PROBLEM")
	for _, n := range v.Nodes {
		t.AddRow(n.Name, n.ID, nodeState(n), nodeRole(n, v.Leader), fmt.Sprint(n.Replicas), nodeAddress(n), n.Version, string(n.VM), cmp.Or(n.Status.Degraded.Reason, output.UnreachableFrom(n, v)))
	}
	return t.OmitEmpty("VM").OmitEmpty("PROBLEM").Write(cli.Stdout)
}

func nodeState(n api.NodeView) string {
	state := string(cmp.Or(n.Status.Liveness, holdfast.Alive))
	switch {
	case n.Status.Evicted:
		state = "degraded, evicted"
	case n.Status.IsDegraded():
		state += ", degraded"
	}
	if n.Status.Drained {
		state += ", drained"
	} else if n.Status.Withdrawn() {
		state += ", about to drain"
	}
	if n.Leaving {
		state += ", shut down"
	}
	return state
}

func nodeRole(n api.NodeView, leader string) string {
	role := string(cmp.Or(n.Status.Role, holdfast.RoleMember))
	if n.ID == leader {
		role += ", leader"
	}
	return role
}

func nodeAddress(n api.NodeView) string {
	if n.Port == 0 {
		return ""
	}
	return netip.AddrPortFrom(n.Address, n.Port).String()
}

func nodeVerb(cli *command.CLI, verb, short string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " NODE...", Short: short, Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, command.NodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			nodes, err := changeNodes(cmd.Context(), cli, names, verb)
			if err != nil || !cli.JSON {
				return err
			}
			return cli.PrintJSON(nodes)
		},
	}
}

// changeNodes applies verb to each node, and returns the changed nodes. Without --json, it prints a line for each.
func changeNodes(ctx context.Context, cli *command.CLI, names []string, verb string) ([]api.NodeView, error) {
	var nodes []api.NodeView
	for _, name := range names {
		n, err := cli.API().ChangeNode(ctx, name, verb)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
		if !cli.JSON {
			cli.Printf("%s: %s, %s\n", n.Name, nodeState(n), nodeRole(n, ""))
		}
	}
	return nodes, nil
}

func labelCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "label NODE NAME=VALUE...", Short: "Set a node's placement labels; NAME= removes one",
		Args: command.Args(2, -1), ValidArgsFunction: cli.Complete(1, command.NodeNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			labels := map[string]string{}
			for _, pair := range given[1:] {
				name, value, ok := strings.Cut(pair, "=")
				if !ok || name == "" {
					return holdfast.Errorf(holdfast.ErrInvalid, "label %q: want NAME=VALUE, or NAME= to remove it", pair)
				}
				labels[name] = value
			}
			n, err := cli.API().LabelNode(cmd.Context(), given[0], labels)
			if err != nil {
				return err
			}
			return cli.PrintResult(n, "%s: %s\n", n.Name, labelText(n.Status.Labels))
		},
	}
}

func removeCommand(cli *command.CLI) *cobra.Command {
	var force bool
	cmd := command.Remove(cli, "NODE", "Remove a node from the cluster and revoke its certificate", command.NodeNames,
		func(c *api.Client, ctx context.Context, name string) error {
			_, err := c.RemoveNode(ctx, name, force)
			return err
		})
	cmd.Flags().BoolVar(&force, "force", false, "remove it even if it is alive with replicas, or sessions depend on it")
	return cmd
}

func labelText(labels map[string]string) string {
	var pairs []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, k+"="+labels[k])
	}
	if len(pairs) == 0 {
		return "no labels"
	}
	return strings.Join(pairs, " ")
}
