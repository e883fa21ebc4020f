package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) nodeCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "node", Short: "Manage the cluster's nodes", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	cmd.AddCommand(
		a.nodeAddCommand(), a.nodeListCommand(), a.nodeInspectCommand(),
		a.nodeDrainCommand(),
		a.nodeVerb("undrain", "Allow scheduling on a drained node again"),
		a.nodeVerb("promote", "Make a node a member, which stores the cluster state"),
		a.nodeVerb("demote", "Make a node a worker, which does not store the cluster state"),
		a.nodeLabelCommand(), a.nodeRemoveCommand(),
	)
	return cmd
}

func (a *app) nodeListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the nodes", Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := a.api().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			return a.printNodes(v)
		},
	}
}

func (a *app) printNodes(v api.ClusterView) error {
	if a.json {
		return a.printJSON(v.Nodes)
	}
	t := newTable("NODE", "ID", "STATE", "ROLE", "REPLICAS", "ADDRESS", "VERSION", "VM", "PROBLEM")
	for _, n := range v.Nodes {
		t.row(n.Name, n.ID, nodeState(n), nodeRole(n, v.Leader), fmt.Sprint(n.Replicas), nodeAddress(n), n.Version, string(n.VM), cmp.Or(n.Status.Degraded.Reason, unreachableFrom(n, v)))
	}
	return t.omitEmpty("VM").omitEmpty("PROBLEM").write(a.Stdout)
}

// unreachableFrom names the working nodes that n cannot reach. It returns "" if there are none.
func unreachableFrom(n api.NodeView, v api.ClusterView) string {
	var names []string
	for _, other := range v.Nodes {
		if n.Status.CannotReach(&other.Status) {
			names = append(names, other.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "cannot reach containers on " + strings.Join(names, ", ")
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
	return fmt.Sprintf("%s:%d", n.Address, n.Port)
}

func (a *app) nodeInspectCommand() *cobra.Command {
	return &cobra.Command{
		Use: "inspect NODE...", Short: "Print details of nodes as JSON",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.allNodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			var out []api.NodeView
			for _, name := range names {
				n, err := a.api().Node(cmd.Context(), name)
				if err != nil {
					return err
				}
				out = append(out, n)
			}
			return a.printJSON(out)
		},
	}
}

func (a *app) nodeVerb(verb, short string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " NODE...", Short: short, Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.allNodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			for _, name := range names {
				n, err := a.api().ChangeNode(cmd.Context(), name, verb)
				if err != nil {
					return err
				}
				a.printf("%s: %s, %s\n", n.Name, nodeState(n), nodeRole(n, ""))
			}
			return nil
		},
	}
}

func (a *app) nodeLabelCommand() *cobra.Command {
	return &cobra.Command{
		Use: "label NODE NAME=VALUE...", Short: "Set a node's placement labels; NAME= removes one",
		Args: args(2, -1), ValidArgsFunction: a.complete(1, a.allNodeNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			labels := map[string]string{}
			for _, pair := range given[1:] {
				name, value, ok := strings.Cut(pair, "=")
				if !ok || name == "" {
					return holdfast.Errorf(holdfast.ErrInvalid, "label %q: want NAME=VALUE, or NAME= to remove it", pair)
				}
				labels[name] = value
			}
			n, err := a.api().LabelNode(cmd.Context(), given[0], labels)
			if err != nil {
				return err
			}
			a.printf("%s: %s\n", n.Name, labelText(n.Status.Labels))
			return nil
		},
	}
}

func (a *app) nodeRemoveCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "rm NODE...", Aliases: []string{"remove"}, Short: "Remove a node from the cluster and revoke its certificate",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.allNodeNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.removeEach(names, func(name string) error {
				_, err := a.api().RemoveNode(cmd.Context(), name, force)
				return err
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove it even if it is alive with replicas, or sessions depend on it")
	return cmd
}

func (a *app) allNodeNames(ctx context.Context) []string {
	nodes, err := a.api().Nodes(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return names
}
