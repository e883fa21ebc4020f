package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/monitoring"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// MetricsCommand returns the command `holdfast cluster metrics`, with its subcommands.
func MetricsCommand(cli *command.CLI) *cobra.Command {
	var user, life string
	var replace bool
	setup := &cobra.Command{
		Use: "setup DIR", Short: "Write a Prometheus credential, configuration and alert rules, and a Grafana dashboard", Args: command.Args(1, 1),
		Long: "Adds a user that can only read metrics. The configuration discovers all nodes, including those that join later.\n" +
			"Prometheus cannot renew its certificate: run the command with --replace before that expires, and after a CA\n" +
			"rotation. That replaces the credential, and keeps the other files if they exist.",
		Example: "  holdfast cluster metrics setup monitoring\n  prometheus --config.file monitoring/prometheus.yml",
		RunE: func(cmd *cobra.Command, given []string) error {
			lifetime, err := parseLife(life)
			if err != nil {
				return err
			}
			return setUpMetrics(cmd.Context(), cli, given[0], api.UserRequest{
				Name: user, Role: holdfast.RoleMetrics, Lifetime: int(lifetime.Seconds()), Once: true, Replace: replace,
			})
		},
	}
	setup.Flags().StringVar(&user, "user", "prometheus", "name of the user")
	setup.Flags().StringVar(&life, "for", "365d", "certificate lifetime: days, at most 366d, or a duration (12h)")
	setup.Flags().BoolVar(&replace, "replace", false, "replace the user's credential and revoke the old one")
	return command.Group("metrics", "Set up Prometheus and Grafana", setup)
}

func setUpMetrics(ctx context.Context, cli *command.CLI, dir string, r api.UserRequest) error {
	users, err := cli.API().Users(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(users, func(u api.User) bool { return u.Name == r.Name && u.Role != r.Role }) {
		return holdfast.Errorf(holdfast.ErrConflict, "user %s exists and has another role: choose a name with --user", r.Name)
	}
	if err := makeWritableDir(dir); err != nil { // before the old credential is revoked
		return holdfast.Errorf(holdfast.ErrInvalid, "write to %s: %w", dir, err)
	}
	pass, grant, err := command.NewContext(r, func(r api.UserRequest) (api.UserGrant, error) { return cli.API().AddUser(ctx, r) })
	if err != nil {
		return err
	}
	written, kept, err := monitoring.Write(dir, pass)
	if err != nil {
		return fmt.Errorf("%w; remove the cause, and run the command with --replace", err)
	}
	if cli.JSON {
		return cli.PrintJSON(map[string]any{"user": grant.User, "written": written, "kept": kept})
	}
	cli.Printf("user %s can read metrics until %s\n", r.Name, grant.User.Expires.Local().Format(time.DateTime))
	for _, file := range written {
		cli.Printf("wrote %s\n", file)
	}
	for _, file := range kept {
		cli.Note("kept %s, which differs from the generated file: delete it to get a new one", file)
	}
	cli.Note("only the owner can read the key; as that user, run: prometheus --config.file %s", filepath.Join(dir, monitoring.ConfigFile))
	return nil
}

func makeWritableDir(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, ".holdfast")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}
