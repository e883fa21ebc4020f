package cli

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ownNetwork is the name suffix of the placeholder app that stores a standalone network. The app
// has no services, and the name is not a valid Compose project name.
const ownNetwork = ".network"

func appOfNetwork(name string) string { return strings.ToLower(name) + ownNetwork }

// apps returns the apps that users deployed, without network placeholders.
func (a *app) apps(ctx context.Context) ([]api.AppView, error) {
	all, err := a.api().Apps(ctx)
	return slices.DeleteFunc(all, func(v api.AppView) bool { return strings.HasSuffix(v.Name, ownNetwork) }), err
}

// networkInfo is a row of `network ls`.
type networkInfo struct {
	Name     string       `json:"name"`
	App      string       `json:"app,omitempty"` // the owning app; "" if made by network create
	Subnet   netip.Prefix `json:"subnet"`
	Internal bool         `json:"internal,omitempty"`
	UsedBy   []string     `json:"usedBy,omitempty"` // apps that name it as external
}

func (a *app) networkCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "network", Short: "Manage networks shared between apps", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	cmd.AddCommand(a.networkCreateCommand(), a.networkListCommand(), &cobra.Command{
		Use: "rm NETWORK...", Aliases: []string{"remove"}, Short: "Remove unused networks that were made with network create",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.ownNetworkNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.removeEach(names, func(n string) error { return a.removeNetwork(cmd.Context(), n) })
		},
	})
	return cmd
}

func (a *app) networkCreateCommand() *cobra.Command {
	var n holdfast.Network
	var subnet string
	cmd := &cobra.Command{
		Use: "create NETWORK", Short: "Create a network that apps can use as external", Args: args(1, 1),
		Long: "The network spans all nodes and exists until it is removed. An app joins it in its Compose file:\n" +
			"networks: {default: {external: true, name: NETWORK}}.",
		Example: "  holdfast network create proxy",
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			if subnet != "" {
				if n.Subnet, err = netip.ParsePrefix(subnet); err != nil {
					return usage("--subnet %s: want a subnet such as 10.5.0.0/24", subnet)
				}
			}
			if err := a.ensureAgent(cmd.Context()); err != nil {
				return err
			}
			n.Name = given[0]
			all, err := a.networks(cmd.Context())
			if err != nil {
				return err
			}
			if slices.ContainsFunc(all, func(has networkInfo) bool { return has.Name == n.Name }) {
				return holdfast.Errorf(holdfast.ErrConflict, "network %s already exists", n.Name)
			}
			d := holdfast.Deployment{Name: appOfNetwork(n.Name), Networks: map[string]holdfast.Network{"default": n}}
			if _, err := a.api().Deploy(cmd.Context(), d, false); err != nil {
				return err
			}
			a.printf("%s\n", n.Name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&n.Internal, "internal", false, "block traffic out of the cluster")
	cmd.Flags().StringVar(&subnet, "subnet", "", "subnet, such as 10.5.0.0/24 (default: a free one)")
	return cmd
}

func (a *app) networkListCommand() *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the networks", Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := a.networks(cmd.Context())
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(all)
			}
			t := newTable("NETWORK", "APP", "SUBNET", "INTERNAL", "USED BY")
			for _, n := range all {
				if quiet {
					a.printf("%s\n", n.Name)
				}
				internal := ""
				if n.Internal {
					internal = "yes"
				}
				t.row(n.Name, n.App, n.Subnet.String(), internal, strings.Join(n.UsedBy, ", "))
			}
			if quiet {
				return nil
			}
			return t.write(a.Stdout)
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	return cmd
}

// networks returns all networks by name.
func (a *app) networks(ctx context.Context) ([]networkInfo, error) {
	apps, err := a.api().Apps(ctx)
	if err != nil {
		return nil, err
	}
	all := []networkInfo{}
	users := map[string][]string{}
	for _, v := range apps {
		for _, n := range v.Networks {
			switch own := strings.HasSuffix(v.Name, ownNetwork); {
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

func (a *app) removeNetwork(ctx context.Context, name string) error {
	all, err := a.networks(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(n networkInfo) bool { return n.Name == name })
	switch {
	case i < 0:
		return checkName("network", name, a.ownNetworkNames(ctx))
	case all[i].App != "":
		return holdfast.Errorf(holdfast.ErrConflict, "network %s belongs to app %s and is removed with it: holdfast down", name, all[i].App)
	case len(all[i].UsedBy) > 0:
		return holdfast.Errorf(holdfast.ErrConflict, "network %s is in use by %s: take it down first", name, strings.Join(all[i].UsedBy, ", "))
	}
	_, err = a.api().Down(ctx, appOfNetwork(name), nil, false)
	return err
}

func (a *app) ownNetworkNames(ctx context.Context) []string {
	all, err := a.networks(ctx)
	if err != nil {
		return nil
	}
	var names []string
	for _, n := range all {
		if n.App == "" {
			names = append(names, n.Name)
		}
	}
	return names
}
