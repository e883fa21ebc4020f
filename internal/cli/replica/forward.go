package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
)

// PortForwardCommand returns the command `holdfast port-forward`.
func PortForwardCommand(cli *command.CLI) *cobra.Command {
	var address string
	cmd := &cobra.Command{
		Use:   "port-forward SERVICE|REPLICA [LOCAL:]PORT...",
		Short: "Forward a local TCP port to a replica",
		Long: "Listens on this machine and forwards each connection to the replica. With SERVICE, each connection\n" +
			"goes to a ready replica, so forwarding survives updates. Stop it with ctrl-c.",
		Example: "  holdfast port-forward db 5432\n" +
			"  holdfast port-forward web 8080:80 8443:443",
		Args:              command.Args(2, -1),
		ValidArgsFunction: cli.Complete(1, command.ReplicaNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			pairs, err := parsePorts(given[1:])
			if err != nil {
				return err
			}
			return portForward(cmd.Context(), cli, given[0], address, pairs)
		},
	}
	cmd.Flags().StringVar(&address, "address", "127.0.0.1", "address to listen on")
	return cmd
}

// portPair maps a local port to a replica's port. If local is 0, the kernel picks one.
type portPair struct{ local, remote uint16 }

func parsePorts(texts []string) ([]portPair, error) {
	var out []portPair
	for _, text := range texts {
		local, remote, both := strings.Cut(text, ":")
		if !both {
			remote = local
		}
		l, err := parsePort(local, 0)
		if err == nil {
			var r uint16
			r, err = parsePort(remote, 1)
			out = append(out, portPair{l, r})
		}
		if err != nil {
			return nil, command.Usagef("port %q: want PORT or LOCAL:PORT, with numbers from 1 to 65535", text)
		}
	}
	return out, nil
}

func parsePort(text string, least uint64) (uint16, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n < least {
		return 0, fmt.Errorf("invalid port %q", text)
	}
	return uint16(n), nil
}

func portForward(ctx context.Context, cli *command.CLI, ref, address string, pairs []portPair) error {
	if _, err := Resolve(ctx, cli, ref); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	failed := make(chan error, len(pairs))
	for _, p := range pairs {
		l, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(int(p.local))))
		if err != nil {
			cancel()
			return fmt.Errorf("listen for port %d: %w", p.remote, err)
		}
		defer l.Close()
		cli.Printf("%s -> %s port %d\n", l.Addr(), ref, p.remote)
		wg.Go(func() { failed <- forwardAll(ctx, cli, l, ref, p.remote) })
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		cancel()
		return err
	}
}

// forwardAll serves l until it is closed.
func forwardAll(ctx context.Context, cli *command.CLI, l net.Listener, ref string, port uint16) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		conn, err := pause.Accept(ctx, l.Accept)
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		wg.Go(func() { forwardOne(ctx, cli, conn, ref, port) })
	}
}

func forwardOne(ctx context.Context, cli *command.CLI, conn net.Conn, ref string, port uint16) {
	defer conn.Close()
	r, err := Resolve(ctx, cli, ref)
	if err != nil {
		cli.Note("connection from %s: %v", conn.RemoteAddr(), err)
		return
	}
	target, err := cli.API().Forward(ctx, r.ID, port)
	if err != nil {
		cli.Note("connection from %s: %v", conn.RemoteAddr(), err)
		return
	}
	defer target.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close(); _ = target.Close() })
	defer stop()
	api.Join(conn, target)
}
