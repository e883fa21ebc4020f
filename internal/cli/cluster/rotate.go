package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func rotateCommand(cli *command.CLI) *cobra.Command {
	var yes bool
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "rotate-ca", Short: "Replace the cluster's CA and the key that encrypts its state", Args: command.Args(0, 0),
		Long: "Run it on a member after removing a node that was ever a member. Each agent restarts three times; containers and\n" +
			"gateways keep running. All users and join tokens are revoked. Every node must take part or be removed. The\n" +
			"rotation continues if this command ends; run it again to follow the one that is in progress.",
		Example: "  holdfast node rm n3 && holdfast cluster rotate-ca",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if timeout < time.Second {
				return command.Usagef("--timeout %s: want at least 1s", timeout)
			}
			if err := startRotation(cmd.Context(), cli, yes); err != nil {
				return err
			}
			return awaitRotation(cmd.Context(), cli, timeout)
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().DurationVar(&timeout, "timeout", 10*time.Minute, "how long to wait for the rotation")
	return cmd
}

func startRotation(ctx context.Context, cli *command.CLI, yes bool) error {
	v, err := cli.API().Rotation(ctx)
	if err != nil || v.Phase != "" && v.Phase != holdfast.RotationTrust { // the first phase may need to be restarted
		return err
	}
	users, err := cli.API().Users(ctx)
	if err != nil {
		return err
	}
	for _, u := range users {
		cli.Note("user %s (%s) will need a new context: holdfast cluster user add", u.Name, u.Scope())
	}
	if v.Phase == "" && !yes {
		if err := cli.Ask("Rotate the CA, and revoke all users and join tokens?", "--yes", "nothing was changed"); err != nil {
			return err
		}
	}
	if _, err = cli.API().RotateCA(ctx); errors.Is(err, holdfast.ErrUnavailable) {
		return fmt.Errorf("%w; the rotation may have started: check `holdfast events`", err)
	}
	return err
}

func awaitRotation(ctx context.Context, cli *command.CLI, timeout time.Duration) error {
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	progress := "the agent is not responding"
	for pause.For(waiting, 200*time.Millisecond) == nil {
		v, err := cli.API().Rotation(waiting)
		switch now := fmt.Sprintf("phase %s: waiting for %s", v.Phase, strings.Join(v.Waiting, ", ")); {
		case err != nil: // the agent restarts in each phase
		case v.Phase == "" && cli.JSON:
			return cli.PrintJSON(v)
		case v.Phase == "":
			cli.Printf("The CA is rotated. Make a new backup: older ones contain the old CA.\n")
			cli.Printf("Not replaced: the gateway key, and the ACME account, the keys of tls: auto and the root of tls: local that it encrypts.\n" +
				"A removed node may still have them, and your apps' secrets. If you do not trust its disk, change the secrets and follow\n" +
				"\"Replacing the gateway key\" in docs/concepts/security.md.\n")
			return nil
		case now != progress && len(v.Waiting) > 0:
			progress = now
			cli.Note("%s", now)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return &command.ExitError{Code: command.ExitFailed, Text: fmt.Sprintf("the rotation is not complete after %s (%s). It continues in the background; "+
		"start or remove a node that is down, or read its agent's log", timeout, progress)}
}
