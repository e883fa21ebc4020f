package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func userCommand(cli *command.CLI) *cobra.Command {
	return command.Group("user", "Manage remote users and their roles",
		userAddCommand(cli), userListCommand(cli), userSetCommand(cli),
		command.Remove(cli, "NAME", "Remove users and close their open connections", userNames, (*api.Client).RemoveUser),
	)
}

type userFlags struct {
	role    string
	apps    []string
	life    string
	out     string
	once    bool
	replace bool
}

func userAddCommand(cli *command.CLI) *cobra.Command {
	var f userFlags
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add a user and write their context file",
		Long: "A viewer can read everything except secrets. A deployer can also change apps and exec into them, but\n" +
			"cannot use host access such as bind mounts and privileged services. An admin can do everything.\n" +
			"--app limits a viewer or deployer to the named apps, which need not exist yet.\n\n" +
			"The private key is generated here and exists only in the file; the cluster stores its digest. Anyone\n" +
			"with the file can act as the user, so send it securely and delete it after `holdfast context add`.\n" +
			"The CLI renews the certificate automatically when a third of its lifetime is left.",
		Example: "  holdfast cluster user add ada --role deployer --app shop --app blog\n" +
			"  holdfast cluster user add ci --role deployer --app shop --for 12h --once --out -",
		Args: command.Args(1, 1),
		RunE: func(cmd *cobra.Command, given []string) error { return addUser(cmd.Context(), cli, given[0], f) },
	}
	fl := cmd.Flags()
	fl.StringVar(&f.role, "role", "", "admin, deployer, viewer, allocator or metrics")
	fl.StringArrayVar(&f.apps, "app", nil, "app the user may access; repeat for several (default: all)")
	_ = cmd.RegisterFlagCompletionFunc("app", cli.CompleteApp) // the flag exists
	fl.StringVar(&f.life, "for", "90d", "certificate lifetime: days (90d) or a duration (12h)")
	fl.StringVar(&f.out, "out", "", "file to write, - for standard output (default: NAME.context)")
	fl.BoolVar(&f.once, "once", false, "do not allow certificate renewal")
	fl.BoolVar(&f.replace, "replace", false, "replace an existing user of that name and revoke their certificate")
	return cmd
}

// parseLife reads days, or a duration.
func parseLife(text string) (time.Duration, error) {
	if days, ok := strings.CutSuffix(text, "d"); ok {
		if n, err := strconv.ParseUint(days, 10, 16); err == nil && n > 0 {
			return time.Duration(n) * 24 * time.Hour, nil
		}
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < time.Minute {
		return 0, command.Usagef("--for %s: want days like 90d, or a duration of at least a minute, like 12h", text)
	}
	return d, nil
}

func addUser(ctx context.Context, cli *command.CLI, name string, f userFlags) (err error) {
	role := holdfast.Role(f.role)
	if !role.ForUsers() {
		return command.Usagef("--role %s: want admin, deployer, viewer, allocator or metrics", f.role)
	}
	if !cluster.ValidName(name) {
		return command.Usagef("user %q: want letters, digits and . _ @ -, at most 63", name)
	}
	life, err := parseLife(f.life)
	if err != nil {
		return err
	}
	if f.out == "" {
		f.out = name + ".context"
	}
	var out io.WriteCloser = writeOnly{cli.Stdout}
	if f.out != "-" {
		file, openErr := os.OpenFile(f.out, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if openErr != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "--out: %w", openErr)
		}
		defer func() {
			if err != nil {
				os.Remove(f.out) //nolint:errcheck // the error that is returned says more
			}
		}()
		out = file
	}
	request := api.UserRequest{Name: name, Role: role, Apps: f.apps, Lifetime: int(life.Seconds()), Once: f.once, Replace: f.replace}
	pass, grant, err := command.NewContext(request, func(r api.UserRequest) (api.UserGrant, error) { return cli.API().AddUser(ctx, r) })
	if err != nil {
		return errors.Join(err, out.Close())
	}
	if at := cli.CurrentKubernetes(); at != nil { // the user has a kubeconfig of their own
		pass.Kubernetes = &cluster.Kubernetes{Namespace: at.Namespace}
	}
	_, err = out.Write(pass.Encode())
	if err = errors.Join(err, out.Close()); err != nil {
		return fmt.Errorf("write the context: %w", err)
	}
	if f.out == "-" {
		return nil
	}
	if cli.JSON {
		return cli.PrintJSON(map[string]any{"user": grant.User, "file": f.out})
	}
	cli.Printf("user %s, %s, until %s: %s\n", name, grant.User.Scope(), grant.User.Expires.Local().Format(time.DateTime), f.out)
	cli.Note("the file contains the user's private key: send it securely, then have the user run: holdfast context add NAME %s", f.out)
	return nil
}

// writeOnly wraps a writer that must not be closed.
type writeOnly struct{ io.Writer }

func (writeOnly) Close() error { return nil }

func userListCommand(cli *command.CLI) *cobra.Command {
	return command.List(cli, "List the users", (*api.Client).Users, func(users []api.User) error {
		t := output.NewTable("USER", "ROLE", "APPS", "SINCE", "EXPIRES IN", "RENEWED")
		for _, u := range users {
			apps, renewed := cmp.Or(strings.Join(u.Apps, " "), "all"), "automatically"
			if u.Once {
				renewed = "no"
			}
			t.AddRow(u.Name, string(u.Role), apps, u.Since.Local().Format(time.DateTime), output.ExpiresIn(cli.Now(), u.Expires), renewed)
		}
		return t.Write(cli.Stdout)
	})
}

func userSetCommand(cli *command.CLI) *cobra.Command {
	var role string
	var apps []string
	var all bool
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a user's role or apps, effective from their next request", Args: command.Args(1, 1),
		Long: "Omitted settings and the certificate are unchanged. Open connections into replicas continue;\n" +
			"`holdfast cluster user rm` closes them.",
		Example: "  holdfast cluster user set ada --role viewer\n" +
			"  holdfast cluster user set ada --app shop --app blog",
		ValidArgsFunction: cli.Complete(1, userNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			change := api.UserChange{Role: holdfast.Role(role)}
			switch {
			case role != "" && !change.Role.ForUsers():
				return command.Usagef("--role %s: want admin, deployer, viewer, allocator or metrics", role)
			case all && len(apps) > 0:
				return command.Usagef("--all-apps cannot be used with --app")
			case role == "" && !all && len(apps) == 0:
				return command.Usagef("nothing to change: use --role, --app or --all-apps")
			case all || len(apps) > 0:
				change.Apps = &apps
			}
			u, err := cli.API().SetUser(cmd.Context(), given[0], change)
			if err != nil {
				return err
			}
			return cli.PrintResult(u, "user %s, %s\n", u.Name, u.Scope())
		},
	}
	f := cmd.Flags()
	f.StringVar(&role, "role", "", "admin, deployer, viewer, allocator or metrics")
	f.StringArrayVar(&apps, "app", nil, "app the user may access, replacing the current list; repeat for several")
	_ = cmd.RegisterFlagCompletionFunc("app", cli.CompleteApp) // the flag exists
	f.BoolVar(&all, "all-apps", false, "allow access to all apps")
	return cmd
}

func userNames(ctx context.Context, cli *command.CLI) []string {
	users, _ := cli.API().Users(ctx) // completion shows no errors
	return command.NamesOf(users, func(u api.User) string { return u.Name })
}
