package cli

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

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) dbCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "db", Short: "Manage replicated databases", Args: cobra.ArbitraryArgs, RunE: unknownCommand,
		Long: "A service with x-holdfast: {database: postgres}, or mariadb or mysql, runs as one primary and synchronous standbys,\n" +
			"and fails over automatically. SERVICE may be omitted if the app has only one such database.",
	}
	for _, sub := range []*cobra.Command{
		a.dbStatusCommand(), a.dbShellCommand(), a.dbSwitchoverCommand(), a.dbPromoteCommand(), a.dbRebuildCommand(),
		a.dbBackupCommand(), a.dbBackupsCommand(), a.dbRestoreCommand(),
	} {
		sub.ValidArgsFunction = a.complete(1, a.databaseNames)
		cmd.AddCommand(sub)
	}
	cmd.AddCommand(a.dbKeyCommand())
	return cmd
}

func (a *app) databaseNames(ctx context.Context) (names []string) {
	for _, s := range databasesOf(a.viewsOrNone(ctx)) {
		names = append(names, s.Name)
	}
	return names
}

func databasesOf(views []api.AppView) []api.ServiceView {
	all := []api.ServiceView{}
	for _, v := range views {
		for _, s := range v.Services {
			if s.Database != nil {
				all = append(all, s)
			}
		}
	}
	return all
}

// databases returns the replicated databases that given names, or all. It returns an error if there are none.
func (a *app) databases(ctx context.Context, given []string) ([]api.ServiceView, error) {
	views, err := a.views(ctx)
	if err == nil && len(given) > 0 {
		views, err = onlyServices(views, given)
	}
	all := databasesOf(views)
	if err == nil && len(all) == 0 {
		what := "there is no replicated database"
		if len(given) > 0 {
			what = "service " + given[0] + " is not a replicated database"
		}
		err = holdfast.Errorf(holdfast.ErrNotFound, "%s: add x-holdfast: {database: postgres}, or mariadb or mysql, to a database service", what)
	}
	return all, err
}

// database returns the one replicated database that given names, or the only one.
func (a *app) database(ctx context.Context, given []string) (api.ServiceView, error) {
	all, err := a.databases(ctx, given)
	if err != nil {
		return api.ServiceView{}, err
	}
	if len(all) > 1 {
		var names []string
		for _, s := range all {
			names = append(names, s.App+"/"+s.Name)
		}
		return api.ServiceView{}, usage("there are several databases (%s): name the service, and its app with --app", strings.Join(names, ", "))
	}
	return all[0], nil
}

func isPrimary(r api.ReplicaView) bool {
	return r.Status.Ready && r.Status.Database != nil && r.Status.Database.State == holdfast.MemberPrimary
}

// lagOf returns how far the standby on node is behind, or "" if the primary does not know.
func lagOf(s *api.ServiceView, node string) string {
	if i := slices.IndexFunc(s.Replicas, isPrimary); i >= 0 {
		if lag, ok := s.Replicas[i].Status.Database.Lag[node]; ok {
			return size(lag)
		}
	}
	return ""
}

// roleOf describes a ready member of a database for ps. It is "" for other replicas.
func roleOf(s *api.ServiceView, r api.ReplicaView) string {
	if r.Status.Database == nil || !r.Status.Ready {
		return ""
	}
	if lag := lagOf(s, r.Node); lag != "" {
		return fmt.Sprintf("%s, lag %s", r.Status.Database.State, lag)
	}
	return string(r.Status.Database.State)
}

func (a *app) dbStatusCommand() *cobra.Command {
	return &cobra.Command{
		Use: "status [SERVICE]", Short: "Show roles, replication lag, and whether failover is automatic", Args: args(0, 1),
		RunE: func(cmd *cobra.Command, given []string) error {
			all, err := a.databases(cmd.Context(), given)
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(all)
			}
			named := a.nodeNames(cmd.Context())
			for i := range all {
				if i > 0 {
					a.printf("\n")
				}
				if err := a.printDatabase(&all[i], named); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

func (a *app) printDatabase(s *api.ServiceView, named *strings.Replacer) error {
	db, st := s.Database, a.outStyle()
	summary := st.green("protected") + ": each commit is on two nodes, and failover is automatic"
	switch {
	case !db.Open:
		summary = st.red("unavailable") + ": " + db.Reason
	case !slices.ContainsFunc(s.Replicas, isPrimary):
		summary = st.red("unavailable") + ": the primary is not ready"
	case !db.Protected:
		summary = st.yellow("unprotected") + ": commits are on one node only, so there is no automatic failover"
	case !db.Alone.IsZero():
		summary = st.red("blocked") + ": commits wait for a standby"
	case !db.CanFailOver():
		summary = st.yellow("at risk") + ": a failover would not succeed, because " + db.FailoverRisk()
	}
	a.printf("%s (%s, timeline %d) is %s\n", s.Name, strings.TrimSpace(string(db.Engine)+" "+db.Version), db.Timeline, summary)
	t := newTable("SLOT", "NODE", "ROLE", "SYNC", "LAG", "DETAIL")
	for _, m := range db.Members {
		role, detail := memberRole(s, m.Node)
		sync := ""
		if m.Node != db.Primary {
			sync = map[bool]string{true: "yes", false: "no"}[slices.Contains(db.Sync, m.Node)]
		}
		t.row(strconv.Itoa(m.Slot), memberNode(s, m.Node, named), role, sync, lagOf(s, m.Node), detail)
	}
	if err := t.write(a.Stdout); err != nil {
		return err
	}
	if line := a.backupLine(s); line != "" {
		a.printf("%s\n", line)
	}
	for _, r := range db.Remedies {
		a.printf("%s: %s\n", r.When, r.Command)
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
			detail = cmp.Or(detail, reasonOf(r))
		case st == nil:
			return stateOf(r), reasonOf(r)
		case st.State == holdfast.MemberSealed:
			return string(st.State), "its log ends at " + s.Database.Engine.Position(st.Position)
		default:
			return string(st.State), cmp.Or(st.Detail, st.Risk, st.Warning)
		}
	}
	return "down", detail
}

func (a *app) dbShellCommand() *cobra.Command {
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
				return usage("db shell takes one service: put the client's arguments after --")
			}
			s, err := a.database(cmd.Context(), given[:dash])
			if err != nil {
				return err
			}
			if !s.Database.Open {
				return holdfast.Errorf(holdfast.ErrUnavailable, "database %s is unavailable: %s", s.Name, s.Database.Reason)
			}
			f := execFlags{interactive: true}
			if err := a.terminal(&f); err != nil {
				return err
			}
			command := append([]string{"sh", "-c", shellScript(s.Database), "sh"}, given[dash:]...)
			return a.execIn(cmd.Context(), f, s.Database.Replica, command, nil)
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
func (a *app) nodeFlag(cmd *cobra.Command, to *string, help string) {
	cmd.Flags().StringVar(to, "node", "", help)
	_ = cmd.RegisterFlagCompletionFunc("node", a.complete(-1, a.allNodeNames)) // the flag exists
}

func (a *app) dbSwitchoverCommand() *cobra.Command {
	var node string
	cmd := &cobra.Command{
		Use: "switchover [SERVICE]", Short: "Move the primary to a standby, without losing anything", Args: args(0, 1),
		Long: "Open connections are closed. New ones wait until the new primary is ready.",
		RunE: func(cmd *cobra.Command, given []string) error {
			s, err := a.database(cmd.Context(), given)
			if err != nil {
				return err
			}
			changes, err := a.api().Switchover(cmd.Context(), s.App, s.Name, node)
			if err != nil {
				return err
			}
			if len(changes.Changes) == 0 {
				return a.printChanges(cmd.Context(), changes, "The primary is already there.")
			}
			return a.awaitPrimary(cmd.Context(), &s, changes)
		},
	}
	a.nodeFlag(cmd, &node, "node of the standby to promote (default: any synchronous standby)")
	return cmd
}

// primaryTimeout is how long a command waits for a new primary. The cluster continues afterwards.
const primaryTimeout = 2 * time.Minute

// awaitPrimary waits until the switchover or promotion that changes started has ended. before is the service as it was.
func (a *app) awaitPrimary(ctx context.Context, before *api.ServiceView, changes api.Changes) error {
	a.note("%s", changes.Changes[0].What)
	waiting, cancel := context.WithTimeout(ctx, primaryTimeout)
	defer cancel()
	reason := "the switchover is still being prepared"
	var explain sync.Once
	for v, err := range a.api().WatchApp(waiting, before.App, changes.Revision) {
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
				a.note("it opens once it has a standby; to continue without one, run holdfast scale %s=1", before.Name)
			})
		}
		if reason = cmp.Or(db.Reason, reason); !db.Open || db.Successor != "" || db.Forced != "" {
			continue
		}
		at := memberNode(&v.Services[i], db.Primary, a.nodeNames(ctx))
		if before.Database.Open && db.Primary == before.Database.Primary {
			return holdfast.Errorf(holdfast.ErrConflict, "the primary of database %s is still on node %s: see holdfast events", before.Name, at)
		}
		if a.json {
			return a.printJSON(db)
		}
		a.printf("the primary of database %s is on node %s\n", before.Name, at)
		return nil
	}
	return cmp.Or(ctx.Err(), holdfast.Errorf(holdfast.ErrUnavailable, "database %s has no new primary yet (%s): see holdfast db status", before.Name, reason))
}

func (a *app) dbPromoteCommand() *cobra.Command {
	return a.riskyMemberCommand(&cobra.Command{
		Use: "promote [SERVICE] --node NODE", Short: "Force a failover that may lose commits",
		Long: "Holdfast fails over by itself whenever it can prove that no commit is lost. Use this command when it cannot, and the\n" +
			"nodes that it waits for will not return. It first says what may be lost. If the old primary returns, it is rewound or\n" +
			"copied again, and its diverged log is kept.",
	}, (*api.Client).ForcePromotion, a.awaitPrimary)
}

func (a *app) dbRebuildCommand() *cobra.Command {
	return a.riskyMemberCommand(&cobra.Command{
		Use: "rebuild [SERVICE] --node NODE", Short: "Replace a standby's data with a new copy of the primary's",
		Long: "Use it for a standby that does not start, or whose volume is lost or holds another database. holdfast db status shows the progress.",
	}, (*api.Client).RebuildStandby, func(ctx context.Context, _ *api.ServiceView, changes api.Changes) error {
		return a.printChanges(ctx, changes, "")
	})
}

type memberCall func(c *api.Client, ctx context.Context, app, service, node string, dryRun bool) (api.Changes, error)

// riskyMemberCommand makes cmd say what call would do to one member, ask for confirmation, make the call, and then run finish.
func (a *app) riskyMemberCommand(cmd *cobra.Command, call memberCall, finish func(context.Context, *api.ServiceView, api.Changes) error) *cobra.Command {
	var node string
	var force bool
	cmd.Args = args(0, 1)
	cmd.RunE = func(cmd *cobra.Command, given []string) error {
		ctx := cmd.Context()
		if node == "" {
			return usage("--node is missing: holdfast db status lists the members")
		}
		s, err := a.database(ctx, given)
		if err != nil {
			return err
		}
		changes, err := call(a.api(), ctx, s.App, s.Name, node, true)
		if err != nil {
			return err
		}
		consequence := fmt.Sprintf("This will %s: %s.", changes.Changes[0].What, changes.Changes[0].Reason)
		if force {
			a.note("%s", consequence)
		} else if err := a.agree(consequence+" Continue?", "--force", "nothing was changed"); err != nil {
			return err
		}
		if changes, err = call(a.api(), ctx, s.App, s.Name, node, false); err != nil {
			return err
		}
		return finish(ctx, &s, changes)
	}
	a.nodeFlag(cmd, &node, "node of the member")
	cmd.Flags().BoolVar(&force, "force", false, "do not ask for confirmation")
	return cmd
}

// databaseManagerCommand runs the main process of a database's container.
func (a *app) databaseManagerCommand() *cobra.Command {
	return &cobra.Command{
		Use: database.ManagerCommand + " [TOOL]", Short: "Run a database's manager in its container (started by the agent)", Hidden: true, Args: args(0, 1),
		PersistentPreRun: func(*cobra.Command, []string) {}, // the container's environment selects no context
		RunE:             func(cmd *cobra.Command, given []string) error { return a.DatabaseManager(cmd.Context(), given) },
	}
}
