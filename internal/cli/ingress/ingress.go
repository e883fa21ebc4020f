// Package ingress implements `holdfast cluster ingress`: floating IPs, health checks for load balancers, and trusted proxies.
package ingress

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast cluster ingress`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ingress", Short: "Give clients one address: floating IPs, load balancer checks, trusted proxies", Args: command.Args(0, 0),
		Long: "Every node's gateway serves every app, but a client that uses one node's address fails with that node. Give clients a\n" +
			"floating IP, or put a load balancer in front. Without a subcommand, this prints the settings and their status.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := cli.API().Ingress(cmd.Context())
			if err != nil {
				return err
			}
			return printIngress(cli, v)
		},
	}
	cmd.AddCommand(addCommand(cli), removeCommand(cli), setCommand(cli))
	return cmd
}

func addCommand(cli *command.CLI) *cobra.Command {
	var ip holdfast.FloatingIP
	cmd := &cobra.Command{
		Use: "add-ip ADDRESS", Short: "Add a floating IP that moves to a healthy node, or change its settings",
		Args: command.Args(1, 1), ValidArgsFunction: cobra.NoFileCompletions,
		Long: "One node holds the address at a time, and another takes over in about two seconds, even without quorum. The nodes\n" +
			"need keepalived installed, and must accept VRRP (IP protocol 112) from each other.\n\n" +
			"On a shared network segment, choose an unused IPv4 or IPv6 address of its subnet. At a cloud provider, give a hook:\n" +
			"the new holder runs it as root with the address and its node name, and it must route the address to that node.",
		Example: "  holdfast cluster ingress add-ip 192.168.1.100\n  holdfast cluster ingress add-ip 203.0.113.7 --hook /usr/local/sbin/assign-ip",
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			if ip.Address, err = parseFloatingIP(given[0]); err != nil {
				return err
			}
			v, err := cli.API().Ingress(cmd.Context())
			if err != nil {
				return err
			}
			keepSettings(&ip, v.FloatingIPs, cmd.Flags().Changed)
			if err := cli.API().PutFloatingIP(cmd.Context(), ip); err != nil {
				return err
			}
			cli.Note("waiting for the nodes to elect a holder")
			return awaitIngress(cmd.Context(), cli, electionTime, func(v api.IngressView) ingressState { return floatingIPState(v, ip) })
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&ip.Nodes, "nodes", nil, "NODE,… that may hold it (default: all)")
	f.StringVar(&ip.Interface, "interface", "", "network interface that gets the address (default: the one on its subnet)")
	f.StringVar(&ip.Hook, "hook", "", "PATH of a program on each node that routes the address to that node")
	f.Uint8Var(&ip.RouterID, "router-id", 0, "VRRP router ID, if other software on the nodes uses the default (default: 255, counting down)")
	_ = cmd.RegisterFlagCompletionFunc("nodes", cli.Complete(-1, command.NodeNames)) // the flag exists
	return cmd
}

// keepSettings fills in the current settings of ip for the flags that were not given.
func keepSettings(ip *holdfast.FloatingIP, current []holdfast.FloatingIP, given func(flag string) bool) {
	i := slices.IndexFunc(current, func(old holdfast.FloatingIP) bool { return old.Address == ip.Address })
	if i < 0 {
		return
	}
	if !given("nodes") {
		ip.Nodes = current[i].Nodes
	}
	if !given("interface") {
		ip.Interface = current[i].Interface
	}
	if !given("hook") {
		ip.Hook = current[i].Hook
	}
}

func parseFloatingIP(text string) (netip.Addr, error) {
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return addr, command.Usagef("%q: want an IP address without a prefix length, such as 192.168.1.100", text)
	}
	return addr, nil
}

func removeCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "rm-ip ADDRESS", Short: "Remove a floating IP", Args: command.Args(1, 1),
		ValidArgsFunction: cli.Complete(1, func(ctx context.Context, cli *command.CLI) (addrs []string) {
			v, _ := cli.API().Ingress(ctx) // without it, there is nothing to suggest
			for _, ip := range v.FloatingIPs {
				addrs = append(addrs, ip.Address.String())
			}
			return addrs
		}),
		RunE: func(cmd *cobra.Command, given []string) error {
			addr, err := parseFloatingIP(given[0])
			if err != nil {
				return err
			}
			if err := cli.API().RemoveFloatingIP(cmd.Context(), addr); err != nil {
				return err
			}
			return awaitIngress(cmd.Context(), cli, 0, func(v api.IngressView) (s ingressState) {
				for _, n := range v.Nodes {
					if _, has := n.FloatingIP(addr); has {
						s.pending = append(s.pending, n.Name+": it has not released "+addr.String()+" yet")
					}
				}
				return s
			})
		},
	}
}

func setCommand(cli *command.CLI) *cobra.Command {
	var port uint16
	var delay time.Duration
	var proxies []string
	cmd := &cobra.Command{
		Use: "set", Short: "Configure health checks and trusted proxies, for a load balancer or CDN", Args: command.Args(0, 0),
		Long:    "Changes the given settings on all nodes, and keeps the others.",
		Example: "  holdfast cluster ingress set --health-port 7480 --drain-delay 30s\n  holdfast cluster ingress set --trusted-proxies 192.168.1.2,198.51.100.0/24",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var u api.IngressUpdate
			if cmd.Flags().Changed("health-port") {
				u.HealthPort = &port
			}
			if cmd.Flags().Changed("drain-delay") {
				if u.DrainDelay = new(holdfast.Duration(delay)); delay == 0 {
					return command.Usagef("--drain-delay 0: want at least 1s")
				}
			}
			if cmd.Flags().Changed("trusted-proxies") {
				prefixes, err := command.ParseProxies("--trusted-proxies", proxies)
				if err != nil {
					return err
				}
				u.TrustedProxies = new(append([]netip.Prefix{}, prefixes...)) // null would mean no change
			}
			if u == (api.IngressUpdate{}) {
				return command.Usagef("give --health-port, --drain-delay or --trusted-proxies")
			}
			if err := cli.API().UpdateIngress(cmd.Context(), u); err != nil {
				return err
			}
			return awaitIngress(cmd.Context(), cli, 0, healthPortState)
		},
	}
	f := cmd.Flags()
	f.Uint16Var(&port, "health-port", 0, "TCP port on which each node serves /health; 0 for none")
	f.DurationVar(&delay, "drain-delay", holdfast.DefaultDrainDelay, "how long /health fails before a node is drained or shut down")
	f.StringSliceVar(&proxies, "trusted-proxies", nil, `ADDRESS,… or prefixes of HTTP proxies whose X-Forwarded-For and X-Forwarded-Proto are believed; "" for none`)
	return cmd
}

// ingressState sums up the nodes' reports on one setting.
type ingressState struct {
	holders, standbys []string
	failed            []string // problems that nodes report
	pending           []string // problems that are normal for a few seconds after a change
}

const notApplied = ": it has not applied the setting; it may run an older version"

func floatingIPState(v api.IngressView, ip holdfast.FloatingIP) (s ingressState) {
	for _, n := range v.Nodes {
		st, reported := n.FloatingIP(ip.Address)
		switch {
		case st.Holds:
			s.holders = append(s.holders, n.Name)
		case reported && st.Error == "":
			s.standbys = append(s.standbys, n.Name)
		case !reported && !n.Dead && (len(ip.Nodes) == 0 || slices.Contains(ip.Nodes, n.Name)):
			s.pending = append(s.pending, n.Name+notApplied)
		}
		if st.Error != "" {
			s.failed = append(s.failed, n.Name+": "+st.Error)
		}
	}
	switch {
	case len(s.holders) > 1 && len(s.failed) == 0:
		s.pending = append(s.pending, fmt.Sprintf("several nodes hold %s", ip.Address))
	case len(s.holders) == 0 && (len(s.standbys) > 0 || len(s.failed) == 0):
		s.pending = append(s.pending, fmt.Sprintf("no live node holds %s", ip.Address))
	}
	return s
}

func healthPortState(v api.IngressView) (s ingressState) {
	for _, n := range v.Nodes {
		if n.HealthPort != v.HealthPort && !n.Dead {
			s.pending = append(s.pending, n.Name+notApplied)
		} else if n.HealthError != "" {
			s.failed = append(s.failed, n.Name+": "+n.HealthError)
		}
	}
	return s
}

const (
	electionTime   = 4 * time.Second // by then, nodes that do not hear each other have all elected themselves
	ingressTimeout = 40 * time.Second
)

// awaitIngress waits for at least settle, and until nothing is pending. It prints the status, and fails if a problem remains.
func awaitIngress(ctx context.Context, cli *command.CLI, settle time.Duration, state func(api.IngressView) ingressState) error {
	const step = 200 * time.Millisecond
	for waited := time.Duration(0); ; waited += step {
		v, err := cli.API().Ingress(ctx)
		if err != nil {
			return err
		}
		if s := state(v); waited >= ingressTimeout || waited >= settle && len(s.pending) == 0 {
			if err := printIngress(cli, v); err != nil || len(s.failed)+len(s.pending) == 0 {
				return err
			}
			return holdfast.Errorf(holdfast.ErrConflict, "the change is saved, and the nodes keep trying to apply it: %s", slices.Concat(s.failed, s.pending)[0])
		}
		if err := pause.For(ctx, step); err != nil {
			return fmt.Errorf("%w: the change is saved; see holdfast cluster ingress", err)
		}
	}
}

func printIngress(cli *command.CLI, v api.IngressView) error {
	if cli.JSON {
		return cli.PrintJSON(v)
	}
	t, health := &output.Table{}, healthPortState(v)
	problems := slices.Concat(health.failed, health.pending)
	list := func(items []string) string { return cmp.Or(strings.Join(items, ", "), "none") }
	for _, ip := range v.FloatingIPs {
		s := floatingIPState(v, ip)
		text := fmt.Sprintf("%s  holder: %s; standby: %s; hook: %s", ip.Address, list(s.holders), list(s.standbys), ip.Hook)
		t.AddRow("Floating IP", strings.TrimSuffix(text, "; hook: "))
		problems = slices.Concat(problems, s.failed, s.pending)
	}
	if len(v.FloatingIPs) == 0 {
		t.AddRow("Floating IP", "none")
	}
	if v.HealthPort == 0 {
		t.AddRow("Health check", "none")
	} else {
		t.AddRow("Health check", fmt.Sprintf("http://NODE:%d/health, which fails %v before a drain", v.HealthPort, v.WithdrawalTime()))
	}
	var proxies []string
	for _, p := range v.TrustedProxies {
		proxies = append(proxies, p.String())
		if i := slices.IndexFunc(v.Nodes, func(n api.IngressNode) bool { return p.Contains(n.Address) }); i >= 0 {
			problems = append(problems, fmt.Sprintf("%s includes node %s, so its containers can forge client addresses", p, v.Nodes[i].Name))
		} else if p.Overlaps(ipam.Pool) {
			problems = append(problems, fmt.Sprintf("%s overlaps the containers' range %s, so they can forge client addresses", p, ipam.Pool))
		}
	}
	t.AddRow("Trusted proxies", list(proxies))
	if v.Stale {
		problems = append(problems, "the cluster has no quorum, so the holders may have changed")
	}
	if err := t.Write(cli.Stdout); err != nil {
		return err
	}
	for _, p := range slices.Compact(slices.Sorted(slices.Values(problems))) {
		cli.Note("warning: %s", p)
	}
	return nil
}
