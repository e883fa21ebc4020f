// Package db implements `holdfast db`: the status, failover, backups and restores of replicated databases.
package db

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast db`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	cmd := &cobra.Command{
		Use: "db", Short: "Manage replicated databases", Args: cobra.ArbitraryArgs, RunE: command.Unknown,
		Long: "A service with x-holdfast: {database: postgres}, or mariadb or mysql, runs as one primary and synchronous standbys,\n" +
			"and fails over automatically. SERVICE may be omitted if the app has only one such database.",
	}
	for _, sub := range []*cobra.Command{
		statusCommand(cli), shellCommand(cli), switchoverCommand(cli), promoteCommand(cli), rebuildCommand(cli),
		backupCommand(cli), backupsCommand(cli), restoreCommand(cli),
	} {
		sub.ValidArgsFunction = cli.Complete(1, command.ServiceNamesIf(isDatabase))
		cmd.AddCommand(sub)
	}
	cmd.AddCommand(keyCommand(cli))
	return cmd
}

func isDatabase(s api.ServiceView) bool { return s.Database != nil }

// findDatabases returns the replicated databases that given names, or all. It returns an error if there are none.
func findDatabases(ctx context.Context, cli *command.CLI, given []string) ([]api.ServiceView, error) {
	all, err := cli.Services(ctx, given, isDatabase)
	if err == nil && len(all) == 0 {
		what := "there is no replicated database"
		if len(given) > 0 {
			what = "service " + given[0] + " is not a replicated database"
		}
		err = holdfast.Errorf(holdfast.ErrNotFound, "%s: add x-holdfast: {database: postgres}, or mariadb or mysql, to a database service", what)
	}
	return all, err
}

// findDatabase returns the one replicated database that given names, or the only one.
func findDatabase(ctx context.Context, cli *command.CLI, given []string) (api.ServiceView, error) {
	all, err := findDatabases(ctx, cli, given)
	if err != nil {
		return api.ServiceView{}, err
	}
	if len(all) > 1 {
		names := command.NamesOf(all, func(s api.ServiceView) string { return s.App + "/" + s.Name })
		return api.ServiceView{}, command.Usagef("there are several databases (%s): name the service, and its app with --app", strings.Join(names, ", "))
	}
	return all[0], nil
}

func statusCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "status [SERVICE]", Short: "Show roles, replication lag, and whether failover is automatic", Args: command.Args(0, 1),
		RunE: func(cmd *cobra.Command, given []string) error {
			all, err := findDatabases(cmd.Context(), cli, given)
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(all)
			}
			named := cli.NodeNamer(cmd.Context())
			for i := range all {
				if i > 0 {
					cli.Printf("\n")
				}
				if err := printDatabase(cli, &all[i], named); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

func printDatabase(cli *command.CLI, s *api.ServiceView, named *strings.Replacer) error {
	db, st := s.Database, cli.OutStyle()
	summary := st.Green("protected") + ": each commit is on two nodes, and failover is automatic"
	switch {
	case !db.Open:
		summary = st.Red("unavailable") + ": " + db.Reason
	case !slices.ContainsFunc(s.Replicas, replicacmd.IsPrimary):
		summary = st.Red("unavailable") + ": the primary is not ready"
	case !db.Protected:
		summary = st.Yellow("unprotected") + ": commits are on one node only, so there is no automatic failover"
	case !db.Alone.IsZero():
		summary = st.Red("blocked") + ": commits wait for a standby"
	case !db.CanFailOver():
		summary = st.Yellow("at risk") + ": a failover would not succeed, because " + db.FailoverRisk()
	}
	cli.Printf("%s (%s, timeline %d) is %s\n", s.Name, strings.TrimSpace(string(db.Engine)+" "+db.Version), db.Timeline, summary)
	t := output.NewTable("SLOT", "NODE", "ROLE", "SYNC", "LAG", "DETAIL")
	for _, m := range db.Members {
		role, detail := memberRole(s, m.Node)
		sync := ""
		if m.Node != db.Primary {
			sync = map[bool]string{true: "yes", false: "no"}[slices.Contains(db.Sync, m.Node)]
		}
		t.AddRow(strconv.Itoa(m.Slot), memberNode(s, m.Node, named), role, sync, replicacmd.Lag(s, m.Node), detail)
	}
	if err := t.Write(cli.Stdout); err != nil {
		return err
	}
	if line := backupLine(cli, s); line != "" {
		cli.Printf("%s\n", line)
	}
	for _, r := range db.Remedies {
		cli.Printf("%s: %s\n", r.When, r.Command)
	}
	return nil
}

// memberNode returns the name of a member's node. On Kubernetes that is the node of its pod, if it has one.
func memberNode(s *api.ServiceView, node string, named *strings.Replacer) string {
	for _, r := range s.Replicas {
		if r.Node == node && !r.Status.State.Ended() && r.Status.Pod.Node != "" {
			return r.Status.Pod.Node
		}
	}
	return named.Replace(node)
}

// memberRole returns the state of the member on node, and any details.
func memberRole(s *api.ServiceView, node string) (role, detail string) {
	for _, r := range slices.Backward(s.Replicas) {
		switch st := r.Status.Database; {
		case r.Node != node:
		case r.Status.State.Ended() || r.Status.State == holdfast.Unknown:
			detail = cmp.Or(detail, output.ReplicaReason(r))
		case st == nil:
			return output.ReplicaState(r), output.ReplicaReason(r)
		case st.State == holdfast.MemberSealed:
			return string(st.State), "its log ends at " + s.Database.Engine.Position(st.Position)
		default:
			return string(st.State), cmp.Or(st.Detail, st.Risk, st.Warning)
		}
	}
	return "down", detail
}

func shellCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "shell [SERVICE] [-- CLIENT-ARG...]", Short: "Open psql, mariadb or mysql on the primary",
		Long: "Connects over the server's local socket, with the user and database from the service's environment: POSTGRES_USER for\n" +
			"PostgreSQL, and otherwise root, or MYSQL_USER if the root password is random.",
		Example: "  holdfast db shell\n  holdfast db shell db -- -c 'select count(*) from orders'\n  holdfast db shell < dump.sql",
		RunE: func(cmd *cobra.Command, given []string) error {
			dash := cmd.ArgsLenAtDash()
			if dash < 0 {
				dash = len(given)
			}
			if dash > 1 {
				return command.Usagef("db shell takes one service: put the client's arguments after --")
			}
			s, err := findDatabase(cmd.Context(), cli, given[:dash])
			if err != nil {
				return err
			}
			if !s.Database.Open {
				return holdfast.Errorf(holdfast.ErrUnavailable, "database %s is unavailable: %s", s.Name, s.Database.Reason)
			}
			f := replicacmd.ExecFlags{Interactive: true}
			if err := replicacmd.ChooseTerminal(cli, &f); err != nil {
				return err
			}
			command := append([]string{"sh", "-c", shellScript(s.Database), "sh"}, given[dash:]...)
			return replicacmd.Exec(cmd.Context(), cli, f, s.Database.Replica, command, nil)
		},
	}
}

// shellScript returns a script that runs db's client with the credentials that the official image takes from its environment.
func shellScript(db *holdfast.Database) string {
	const setting = `setting() { eval "v=\${$1:-} f=\${$1_FILE:-}"; [ -z "$f" ] || v=$(cat "$f"); printf %s "${v:-$2}"; }` + "\n"
	if db.Engine == holdfast.Postgres {
		return setting + `export PGUSER="$(setting POSTGRES_USER postgres)" PGPASSWORD="$(setting POSTGRES_PASSWORD)"
export PGDATABASE="$(setting POSTGRES_DB "$PGUSER")" PGPORT=` + strconv.Itoa(int(db.Port)) + `
exec psql "$@"`
	}
	return setting + `either() { setting "MARIADB_$1" "$(setting "MYSQL_$1")"; }
user=root password=$(either ROOT_PASSWORD) database=$(either DATABASE)
[ -z "$(either RANDOM_ROOT_PASSWORD)" ] || user=$(either USER) password=$(either PASSWORD)
MYSQL_PWD=$password exec ` + string(db.Engine) + ` --user="$user" ${database:+"--database=$database"} "$@"`
}

// nodeFlag adds the flag that selects a member.
func nodeFlag(cli *command.CLI, cmd *cobra.Command, to *string, help string) {
	cmd.Flags().StringVar(to, "node", "", help)
	_ = cmd.RegisterFlagCompletionFunc("node", cli.Complete(-1, command.NodeNames)) // the flag exists
}

func switchoverCommand(cli *command.CLI) *cobra.Command {
	var node string
	cmd := &cobra.Command{
		Use: "switchover [SERVICE]", Short: "Move the primary to a standby, without losing anything", Args: command.Args(0, 1),
		Long: "Open connections are closed. New ones wait until the new primary is ready.",
		RunE: func(cmd *cobra.Command, given []string) error {
			s, err := findDatabase(cmd.Context(), cli, given)
			if err != nil {
				return err
			}
			changes, err := cli.API().Switchover(cmd.Context(), s.App, s.Name, node)
			if err != nil {
				return err
			}
			if len(changes.Changes) == 0 {
				return cli.PrintChanges(cmd.Context(), changes, "The primary is already there.")
			}
			return awaitPrimary(cmd.Context(), cli, &s, changes)
		},
	}
	nodeFlag(cli, cmd, &node, "node of the standby to promote (default: any synchronous standby)")
	return cmd
}

// primaryTimeout is how long a command waits for a new primary. The cluster continues afterwards.
const primaryTimeout = 2 * time.Minute

// awaitPrimary waits until the switchover or promotion that changes started has ended. before is the service as it was.
func awaitPrimary(ctx context.Context, cli *command.CLI, before *api.ServiceView, changes api.Changes) error {
	cli.Note("%s", changes.Changes[0].What)
	waiting, cancel := context.WithTimeout(ctx, primaryTimeout)
	defer cancel()
	reason := "the switchover is still being prepared"
	var explain sync.Once
	for v, err := range cli.API().WatchApp(waiting, before.App, changes.Revision) {
		if err != nil && waiting.Err() == nil {
			return err
		}
		i := slices.IndexFunc(v.Services, func(s api.ServiceView) bool { return s.Name == before.Name && s.Database != nil })
		if i < 0 {
			break
		}
		db := v.Services[i].Database
		if db.Phase == holdfast.DatabasePromoting && !db.Alone.IsZero() && !before.Database.Open {
			explain.Do(func() {
				cli.Note("it opens once it has a standby; to continue without one, run holdfast scale %s=1", before.Name)
			})
		}
		if reason = cmp.Or(db.Reason, reason); !db.Open || db.Successor != "" || db.Forced != "" {
			continue
		}
		at := memberNode(&v.Services[i], db.Primary, cli.NodeNamer(ctx))
		if before.Database.Open && db.Primary == before.Database.Primary {
			return holdfast.Errorf(holdfast.ErrConflict, "the primary of database %s is still on node %s: see holdfast events", before.Name, at)
		}
		return cli.PrintResult(db, "the primary of database %s is on node %s\n", before.Name, at)
	}
	return cmp.Or(ctx.Err(), holdfast.Errorf(holdfast.ErrUnavailable, "database %s has no new primary yet (%s): see holdfast db status", before.Name, reason))
}

func promoteCommand(cli *command.CLI) *cobra.Command {
	return riskyMemberCommand(cli, &cobra.Command{
		Use: "promote [SERVICE] --node NODE", Short: "Force a failover that may lose commits",
		Long: "Holdfast fails over by itself whenever it can prove that no commit is lost. Use this command when it cannot, and the\n" +
			"nodes that it waits for will not return. It first says what may be lost. If the old primary returns, it is rewound or\n" +
			"copied again, and its diverged log is kept.",
	}, (*api.Client).ForcePromotion, awaitPrimary)
}

func rebuildCommand(cli *command.CLI) *cobra.Command {
	return riskyMemberCommand(cli, &cobra.Command{
		Use: "rebuild [SERVICE] --node NODE", Short: "Replace a standby's data with a new copy of the primary's",
		Long: "Use it for a standby that does not start, or whose volume is lost or holds another database. holdfast db status shows the progress.",
	}, (*api.Client).RebuildStandby, func(ctx context.Context, cli *command.CLI, _ *api.ServiceView, changes api.Changes) error {
		return cli.PrintChanges(ctx, changes, "")
	})
}

type memberCall func(c *api.Client, ctx context.Context, app, service, node string, dryRun bool) (api.Changes, error)

// riskyMemberCommand makes cmd say what call would do to one member, ask for confirmation, make the call, and then run finish.
func riskyMemberCommand(cli *command.CLI, cmd *cobra.Command, call memberCall, finish func(context.Context, *command.CLI, *api.ServiceView, api.Changes) error) *cobra.Command {
	var node string
	var force bool
	cmd.Args = command.Args(0, 1)
	cmd.RunE = func(cmd *cobra.Command, given []string) error {
		ctx := cmd.Context()
		if node == "" {
			return command.Usagef("--node is missing: holdfast db status lists the members")
		}
		s, err := findDatabase(ctx, cli, given)
		if err != nil {
			return err
		}
		changes, err := call(cli.API(), ctx, s.App, s.Name, node, true)
		if err != nil {
			return err
		}
		consequence := fmt.Sprintf("This will %s: %s.", changes.Changes[0].What, changes.Changes[0].Reason)
		if force {
			cli.Note("%s", consequence)
		} else if err := cli.Ask(consequence+" Continue?", "--force", "nothing was changed"); err != nil {
			return err
		}
		if changes, err = call(cli.API(), ctx, s.App, s.Name, node, false); err != nil {
			return err
		}
		return finish(ctx, cli, &s, changes)
	}
	nodeFlag(cli, cmd, &node, "node of the member")
	cmd.Flags().BoolVar(&force, "force", false, "do not ask for confirmation")
	return cmd
}
