// Package fleet implements `holdfast fleet`, which lists, allocates and releases game servers.
package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast fleet`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	cmd := &cobra.Command{
		Use: "fleet", Short: "List, allocate and release game servers", Args: cobra.ArbitraryArgs, RunE: command.Unknown,
		Long: "A service with x-holdfast.fleet keeps a buffer of ready game servers. An allocated server is never stopped by\n" +
			"an update, by scaling or by a node drain.",
	}
	cmd.AddCommand(listCommand(cli), allocateCommand(cli), releaseCommand(cli))
	return cmd
}

func listCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "ls [SERVICE...]", Short: "List the servers of fleets", Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNamesIf(isFleet)),
		RunE: func(cmd *cobra.Command, given []string) error {
			fleets, err := cli.Services(cmd.Context(), given, isFleet)
			switch {
			case err != nil:
				return err
			case len(fleets) == 0 || len(fleets) < len(given):
				return holdfast.Errorf(holdfast.ErrNotFound, "no such fleet: a service becomes one with x-holdfast: {fleet: {}}")
			case cli.JSON:
				return cli.PrintJSON(fleets)
			}
			return printFleets(cli, fleets, cli.NodeNamer(cmd.Context()))
		},
	}
}

func printFleets(cli *command.CLI, fleets []api.ServiceView, named *strings.Replacer) error {
	t, notes := output.NewTable("FLEET", "SLOT", "STATE", "CLIENTS", "COUNTERS", "PORTS", "RELEASE", "NODE", "ALLOCATION"), ""
	for _, s := range fleets {
		ready := 0
		for _, r := range s.Replicas {
			if r.Status.State.Ended() && r.Allocation == nil {
				continue
			}
			clients, state := strconv.Itoa(r.Clients), serverState(r)
			if s.Fleet.Capacity > 0 {
				clients += fmt.Sprint("/", s.Fleet.Capacity)
			}
			if state == "ready" {
				ready++
			}
			t.AddRow(s.Name, strconv.Itoa(r.Slot), state, clients, countersOf(r), output.Ports(r.Ports), strconv.Itoa(r.Release), output.ReplicaNode(r, named), allocationOf(r))
		}
		notes += fmt.Sprintf("%s: %d ready, %d allocated, at most %d", s.Name, ready, s.Fleet.Allocated, s.Fleet.Size.Max)
		if s.Fleet.Pending > 0 {
			notes += "; " + output.Plural(s.Fleet.Pending, "request") + " waiting"
		}
		if s.Backoff.Reason != "" {
			notes += "; " + named.Replace(s.Backoff.Reason)
		}
		notes += "\n"
	}
	err := t.Write(cli.Stdout)
	cli.Printf("\n%s", notes)
	return err
}

// serverState returns a game server's state as one word.
func serverState(r api.ReplicaView) string {
	switch {
	case r.Allocation != nil && r.Status.State.Ended() && r.Desired == holdfast.Run:
		return "unreachable"
	case r.Allocation != nil && !r.Status.Ready:
		return "resuming"
	case r.Allocation != nil:
		return "allocated"
	case r.Reserved():
		return "reserved"
	case r.Desired == holdfast.Stop:
		return "stopping"
	case r.Status.Ready:
		return "ready"
	}
	return "starting"
}

func allocationOf(r api.ReplicaView) string {
	if r.Allocation == nil {
		return ""
	}
	return r.Allocation.ID
}

// countersOf lists a server's counters and lists: "players=3/16".
func countersOf(r api.ReplicaView) string {
	var out []string
	if g := r.Status.Game; g != nil {
		for _, name := range slices.Sorted(maps.Keys(g.Counters)) {
			out = append(out, fmt.Sprintf("%s=%d/%d", name, g.Counters[name].Count, g.Counters[name].Capacity))
		}
	}
	return strings.Join(out, " ")
}

func allocateCommand(cli *command.CLI) *cobra.Command {
	var r holdfast.AllocationRequest
	var id, free string
	var annotations []string
	var wait time.Duration
	cmd := &cobra.Command{
		Use: "allocate [SERVICE]", Short: "Allocate a game server, and print where its players connect",
		Long: "Without SERVICE, any fleet of the app that matches is used. The server is released if no player arrives within\n" +
			"the fleet's join_timeout.",
		Example: "  holdfast fleet allocate\n  holdfast fleet allocate --id match-1842 --label mode=ctf\n  holdfast fleet allocate --free clients=2",
		Args:    command.Args(0, 1), ValidArgsFunction: cli.Complete(1, command.ServiceNamesIf(isFleet)),
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			r.Service, r.Wait, r.Annotations = strings.Join(given, ""), new(holdfast.Duration(wait)), map[string]string{}
			if name, amount, _ := strings.Cut(free, "="); free != "" {
				if r.Amount, err = strconv.ParseInt(amount, 10, 64); err != nil || name == "" {
					return command.Usagef("--free %s: want NAME=NUMBER, such as clients=2", free)
				}
				r.Counter = name
			}
			for _, text := range annotations {
				key, value, ok := strings.Cut(text, "=")
				if r.Annotations[key] = value; !ok {
					return command.Usagef("--annotation %s: want KEY=VALUE", text)
				}
			}
			return allocate(cmd.Context(), cli, cmp.Or(id, strings.ToLower(rand.Text()[:12])), r)
		},
	}
	f := cmd.Flags()
	f.StringVar(&id, "id", "", "ID of the allocation; repeating it returns the same server (default: random)")
	f.StringToStringVarP(&r.Labels, "label", "l", nil, "KEY=VALUE: only a server with this label; repeat for several")
	f.StringVar(&free, "free", "", "NAME=NUMBER: share a server with this much room in a counter or list, or in clients")
	f.StringArrayVar(&annotations, "annotation", nil, "KEY=VALUE to pass to a server that uses the SDK; repeat for several")
	f.DurationVar(&wait, "wait", r.Timeout(), "how long to wait for a server")
	return cmd
}

// fleetApp is AppName, but defaults to the only app of the user, because an allocator may not list apps.
func fleetApp(ctx context.Context, cli *command.CLI) (string, error) {
	if app, err := cli.MaybeAppName(ctx); app != "" || err != nil {
		return app, err
	}
	if me, err := cli.API().Caller(ctx); err == nil && len(me.Apps) == 1 {
		cli.App = me.Apps[0]
	}
	return cli.AppName(ctx)
}

func allocate(ctx context.Context, cli *command.CLI, id string, r holdfast.AllocationRequest) error {
	app, err := fleetApp(ctx, cli)
	if err != nil {
		return err
	}
	until := cli.Now().Add(r.Timeout())
	server, err := cli.API().Allocate(ctx, app, id, r)
	for errors.Is(err, holdfast.ErrUnavailable) && cli.Now().Before(until) && pause.For(ctx, 250*time.Millisecond) == nil {
		server, err = cli.API().Allocate(ctx, app, id, r)
	}
	switch {
	case errors.Is(err, holdfast.ErrUnavailable):
		return fmt.Errorf("%w; repeat it with --id %s", err, id)
	case err != nil:
		return err
	case cli.JSON:
		return cli.PrintJSON(server)
	}
	cli.Note("allocation %s: server %d of fleet %s", server.ID, server.Slot, server.Service)
	if server.URL != "" {
		cli.Printf("%s\n", server.URL)
	}
	for _, p := range server.Ports {
		cli.Printf("%s://%s\n", p.Protocol, net.JoinHostPort(server.Address, strconv.Itoa(int(p.Port))))
	}
	return nil
}

func releaseCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "release ALLOCATION...", Short: "End allocations, and stop their servers",
		Long: "The server gets its stop signal at once, even if it has players. An allocation that was made with --free only\n" +
			"gives up its room; to stop that server, release the allocation that `holdfast fleet ls` shows.",
		Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, allocationIDs),
		RunE: func(cmd *cobra.Command, ids []string) error {
			app, err := fleetApp(cmd.Context(), cli)
			if err != nil {
				return err
			}
			all, errs := api.Changes{Changes: []api.Change{}}, []error{}
			for _, id := range ids {
				c, err := cli.API().ReleaseAllocation(cmd.Context(), app, id)
				all.Changes, errs = append(all.Changes, c.Changes...), append(errs, err)
			}
			if err := errors.Join(errs...); err != nil && len(all.Changes) == 0 {
				return err
			}
			return errors.Join(append(errs, cli.PrintChanges(cmd.Context(), all, "Already released."))...)
		},
	}
}

func isFleet(s api.ServiceView) bool { return s.Fleet != nil }

func allocationIDs(ctx context.Context, cli *command.CLI) (ids []string) {
	fleets, _ := cli.Services(ctx, nil, isFleet) // completion shows no errors
	for _, s := range fleets {
		for _, r := range s.Replicas {
			if r.Allocation != nil {
				ids = append(ids, r.Allocation.ID)
			}
		}
	}
	return ids
}
