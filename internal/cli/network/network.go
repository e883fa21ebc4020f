// Package network implements `holdfast network`, which manages the networks that apps share.
package network

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func appOfNetwork(name string) string { return strings.ToLower(name) + command.NetworkAppSuffix }

// networkInfo is a row of `network ls`.
type networkInfo struct {
	Name     string       `json:"name"`
	App      string       `json:"app,omitempty"` // the owning app; "" if made by network create
	Subnet   netip.Prefix `json:"subnet"`
	Internal bool         `json:"internal,omitempty"`
	UsedBy   []string     `json:"usedBy,omitempty"` // apps that name it as external
}

// Command returns the command `holdfast network`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	remove := func(_ *api.Client, ctx context.Context, name string) error { return removeNetwork(ctx, cli, name) }
	return command.Group("network", "Manage networks shared between apps",
		createCommand(cli), listCommand(cli),
		command.Remove(cli, "NETWORK", "Remove unused networks that were made with network create", ownNetworkNames, remove),
	)
}

func createCommand(cli *command.CLI) *cobra.Command {
	var n holdfast.Network
	var subnet string
	cmd := &cobra.Command{
		Use: "create NETWORK", Short: "Create a network that apps can use as external", Args: command.Args(1, 1),
		Long: "The network spans all nodes and exists until it is removed. An app joins it in its Compose file:\n" +
			"networks: {default: {external: true, name: NETWORK}}.",
		Example: "  holdfast network create proxy",
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			if subnet != "" {
				if n.Subnet, err = netip.ParsePrefix(subnet); err != nil {
					return command.Usagef("--subnet %s: want a subnet such as 10.5.0.0/24", subnet)
				}
			}
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			n.Name = given[0]
			all, err := listNetworks(cmd.Context(), cli)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(all, func(has networkInfo) bool { return has.Name == n.Name }) {
				return holdfast.Errorf(holdfast.ErrConflict, "network %s already exists", n.Name)
			}
			d := holdfast.Deployment{Name: appOfNetwork(n.Name), Networks: map[string]holdfast.Network{"default": n}}
			if _, err := cli.API().Deploy(cmd.Context(), d, false); err != nil {
				return err
			}
			return printCreated(cmd.Context(), cli, n.Name)
		},
	}
	cmd.Flags().BoolVar(&n.Internal, "internal", false, "block traffic out of the cluster")
	cmd.Flags().StringVar(&subnet, "subnet", "", "subnet, such as 10.5.0.0/24 (default: a free one)")
	return cmd
}

// printCreated prints the name of a new network. With --json it prints its row of `network ls`, which has the subnet.
func printCreated(ctx context.Context, cli *command.CLI, name string) error {
	if !cli.JSON {
		cli.Printf("%s\n", name)
		return nil
	}
	all, err := listNetworks(ctx, cli)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(n networkInfo) bool { return n.Name == name })
	if i < 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "network %s was removed after it was created", name)
	}
	return cli.PrintJSON(all[i])
}

func listCommand(cli *command.CLI) *cobra.Command {
	var quiet bool
	fetch := func(_ *api.Client, ctx context.Context) ([]networkInfo, error) { return listNetworks(ctx, cli) }
	cmd := command.List(cli, "List the networks", fetch, func(all []networkInfo) error {
		t := output.NewTable("NETWORK", "APP", "SUBNET", "INTERNAL", "USED BY")
		for _, n := range all {
			if quiet {
				cli.Printf("%s\n", n.Name)
			}
			internal := ""
			if n.Internal {
				internal = "yes"
			}
			t.AddRow(n.Name, n.App, n.Subnet.String(), internal, strings.Join(n.UsedBy, ", "))
		}
		if quiet {
			return nil
		}
		return t.Write(cli.Stdout)
	})
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	return cmd
}

// listNetworks returns all networks by name.
func listNetworks(ctx context.Context, cli *command.CLI) ([]networkInfo, error) {
	apps, err := cli.API().Apps(ctx)
	if err != nil {
		return nil, err
	}
	all := []networkInfo{}
	users := map[string][]string{}
	for _, v := range apps {
		for _, n := range v.Networks {
			switch own := strings.HasSuffix(v.Name, command.NetworkAppSuffix); {
			case n.External:
				users[n.Name] = append(users[n.Name], v.Name)
			case own && v.Removing:
			case own:
				all = append(all, networkInfo{Name: n.Name, Subnet: n.Subnet, Internal: n.Internal})
			default:
				all = append(all, networkInfo{Name: n.Name, App: v.Name, Subnet: n.Subnet, Internal: n.Internal})
			}
		}
	}
	for i := range all {
		all[i].UsedBy = users[all[i].Name]
	}
	slices.SortFunc(all, func(x, y networkInfo) int { return strings.Compare(x.Name, y.Name) })
	return all, nil
}

func removeNetwork(ctx context.Context, cli *command.CLI, name string) error {
	all, err := listNetworks(ctx, cli)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(n networkInfo) bool { return n.Name == name })
	switch {
	case i < 0:
		return command.CheckName("network", name, ownNetworkNames(ctx, cli))
	case all[i].App != "":
		return holdfast.Errorf(holdfast.ErrConflict, "network %s belongs to app %s and is removed with it: holdfast down", name, all[i].App)
	case len(all[i].UsedBy) > 0:
		return holdfast.Errorf(holdfast.ErrConflict, "network %s is in use by %s: take it down first", name, strings.Join(all[i].UsedBy, ", "))
	}
	_, err = cli.API().Down(ctx, appOfNetwork(name), nil, false)
	return err
}

func ownNetworkNames(ctx context.Context, cli *command.CLI) (names []string) {
	all, _ := listNetworks(ctx, cli) // completion shows no errors
	for _, n := range all {
		if n.App == "" {
			names = append(names, n.Name)
		}
	}
	return names
}
