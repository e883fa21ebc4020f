// Package secret implements `holdfast secret`, which manages external secrets and configs.
package secret

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// secretCommands are the subcommands of secret, with their shared flag.
type secretCommands struct {
	*command.CLI
	configs bool
}

// Command returns the command `holdfast secret`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	s := &secretCommands{CLI: cli}
	cmd := &cobra.Command{
		Use: "secret", Short: "Manage external secrets and configs", Args: cobra.ArbitraryArgs, RunE: command.Unknown,
		Long: "A Compose file refers to these with external: true. Their content is stored encrypted, and is never shown again.",
	}
	cmd.AddCommand(s.write(true, &cobra.Command{
		Use: "create NAME [FILE|-]", Short: "Create a secret from a file or from standard input",
		Long: "Without --app, any app may mount it when a user with access to all apps deploys it. The secret of a user who is\n" +
			"limited to some apps is limited to those, and its name must begin with APP_. On a terminal, the command asks for\n" +
			"the content.",
		Example: "  openssl rand -hex 16 | holdfast secret create db_password --app shop\n" +
			"  holdfast secret create --config nginx nginx.conf",
	}), s.write(false, &cobra.Command{
		Use: "update NAME [FILE|-]", Aliases: []string{"rotate"}, Short: "Replace a secret's content, or the apps that may mount it",
		Long: "Services get the new content in a rolling update at their next holdfast up. With --app and no input, the content stays.",
		Example: "  holdfast secret update api_token token.txt && holdfast up\n" +
			"  holdfast secret update api_token --app shop --app blog",
	}), command.Remove(cli, "NAME", "Remove secrets that no service mounts", s.names, s.remove))
	for _, sub := range cmd.Commands() {
		sub.Flags().BoolVar(&s.configs, "config", false, "NAME is a config, not a secret")
	}
	cmd.AddCommand(command.List(cli, "List the secrets and configs, and the services that mount them", (*api.Client).Secrets, s.list))
	return cmd
}

// write completes the command create or update.
func (s *secretCommands) write(create bool, cmd *cobra.Command) *cobra.Command {
	var r api.SecretRequest
	cmd.Flags().StringArrayVar(&r.Apps, "app", nil, "app that may mount it; repeat for several")
	_ = cmd.RegisterFlagCompletionFunc("app", s.CompleteApp) // the flag exists
	cmd.Args = command.Args(1, 2)
	cmd.ValidArgsFunction = func(cmd *cobra.Command, given []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(given) == 1 {
			return nil, cobra.ShellCompDirectiveDefault
		} else if create {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return s.Complete(1, s.names)(cmd, given, prefix)
	}
	cmd.RunE = func(cmd *cobra.Command, given []string) (err error) {
		ctx, secret := cmd.Context(), holdfast.Secret{Name: given[0], Config: s.configs}
		if required := create || len(given) == 2 || r.Apps == nil; required || !output.IsTerminal(s.Stdin) {
			if r.Data, err = s.read(ctx, secret, given[1:]); err != nil {
				return fmt.Errorf("read %s: %w", secret, err)
			}
			if len(r.Data) == 0 && !required {
				r.Data = nil
			} else if len(r.Data) == 0 {
				return command.Usagef("%s would be empty: pass a file, or the content on standard input", secret)
			}
		}
		send := (*api.Client).UpdateSecret
		if create {
			if err := agentcmd.Ensure(ctx, s.CLI); err != nil { // a secret precedes the first up
				return err
			}
			send = (*api.Client).CreateSecret
		}
		changes, err := send(s.API(), ctx, secret.Name, secret.Config, r)
		if err != nil {
			return err
		}
		if s.JSON {
			return s.PrintJSON(changes)
		}
		if r.Data == nil {
			s.Printf("%s keeps its content, and is for %s\n", secret, strings.Join(r.Apps, ", "))
		} else {
			s.Printf("stored %s\n", secret)
		}
		s.PrintNotes(changes)
		return nil
	}
	return cmd
}

// read returns the content of the named file, if any, or of standard input.
func (s *secretCommands) read(ctx context.Context, secret holdfast.Secret, file []string) ([]byte, error) {
	in := s.Stdin
	if len(file) > 0 && file[0] != "-" {
		f, err := os.Open(file[0])
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	} else if len(file) == 0 && output.IsTerminal(s.Stdin) {
		text, err := s.AskSecret(ctx, secret.String())
		return []byte(text), err
	}
	return io.ReadAll(io.LimitReader(in, validate.MaxConfigBytes+1)) // the server refuses that much
}

func (s *secretCommands) remove(c *api.Client, ctx context.Context, name string) error {
	_, err := c.RemoveSecret(ctx, name, s.configs)
	return err
}

func (s *secretCommands) list(all []api.SecretView) error {
	t := output.NewTable("NAME", "KIND", "APPS", "UPDATED", "USED BY")
	for _, v := range all {
		kind := "secret"
		if v.Config {
			kind = "config"
		}
		for i, service := range v.UsedBy {
			if slices.Contains(v.Outdated, service) {
				v.UsedBy[i] += " (outdated)"
			}
		}
		t.AddRow(v.Name, kind, cmp.Or(strings.Join(v.Apps, ", "), "any"), s.TimeAgo(v.Updated), strings.Join(v.UsedBy, ", "))
	}
	return t.Write(s.Stdout)
}

func (s *secretCommands) names(ctx context.Context, _ *command.CLI) (names []string) {
	all, _ := s.API().Secrets(ctx) // completion shows no errors
	for _, v := range all {
		if v.Config == s.configs {
			names = append(names, v.Name)
		}
	}
	return names
}
