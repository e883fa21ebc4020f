package replica

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// PortCommand returns the command `holdfast port`.
func PortCommand(cli *command.CLI) *cobra.Command {
	var protocol string
	var index int
	cmd := &cobra.Command{
		Use: "port SERVICE PORT", Short: "Print the address at which a service's port is published",
		Example: "  curl http://$(holdfast port web 80)/",
		Args:    command.Args(2, 2), ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			port, err := parsePort(given[1], 1)
			if err != nil {
				return command.Usagef("port %q: want a number from 1 to 65535", given[1])
			}
			return printPort(cmd.Context(), cli, atIndex(given[0], index), port, strings.ToLower(protocol))
		},
	}
	cmd.Flags().StringVar(&protocol, "protocol", "tcp", "tcp or udp")
	indexFlag(cmd, &index)
	return cmd
}

func printPort(ctx context.Context, cli *command.CLI, ref string, port uint16, protocol string) error {
	r, err := Resolve(ctx, cli, ref)
	if err != nil {
		return err
	}
	var there []string
	for _, p := range r.Ports {
		if p.Target == port && p.Protocol == protocol {
			p.HostIP = cmp.Or(p.HostIP, "0.0.0.0")
			return cli.PrintResult(p, "%s\n", net.JoinHostPort(p.HostIP, strconv.Itoa(int(p.Published))))
		}
		there = append(there, fmt.Sprintf("%d/%s", p.Target, p.Protocol))
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "service %s publishes no port %d/%s: published ports: %s", r.Service, port, protocol, cmp.Or(strings.Join(there, ", "), "none"))
}
