// Package sessions implements `holdfast sessions`, which inspects, moves, exports and imports sessions.
package sessions

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast sessions`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("sessions", "Inspect, move, export and import sessions",
		listCommand(cli), topCommand(cli), inspectCommand(cli), moveCommand(cli), drainCommand(cli),
		exportCommand(cli), importCommand(cli),
	)
}

const noSessions = "this node stores no sessions"

func listCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the services whose sessions this node stores", Args: command.Args(0, 0),
		Long: "Shows each service's key count, size, Raft leader and replica nodes. A write is acknowledged once a\n" +
			"majority of those nodes has it.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := cli.API().Sessions(cmd.Context())
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(all)
			}
			v, err := cli.API().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			names := map[string]string{}
			for _, n := range v.Nodes {
				names[n.ID] = n.Name
			}
			if len(all) == 0 {
				cli.Note(noSessions)
				return nil
			}
			t := output.NewTable("SERVICE", "KEYS", "BYTES", "LEADER", "NODES", "LAGGING", "SHARED WITH")
			for _, s := range all {
				t.AddRow(s.App+"/"+s.Service, fmt.Sprint(s.Keys), output.Size(s.Bytes), names[s.Leader], named(names, s.Voters), named(names, s.Lagging),
					strings.Join(s.Guests, ", "))
			}
			return t.Write(cli.Stdout)
		},
	}
}

// named lists nodes by their names.
func named(names map[string]string, ids []string) string {
	out := command.NamesOf(ids, func(id string) string { return names[id] })
	slices.Sort(out)
	return strings.Join(out, ", ")
}

func inspectCommand(cli *command.CLI) *cobra.Command {
	var replica string
	var limit int
	var raw bool
	cmd := &cobra.Command{
		Use: "inspect SERVICE [SESSION]", Short: "List a service's sessions, or show one with its state", Args: command.Args(1, 2),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		Long: "Owned sessions are sorted by expiry and show their owner and epoch. Shared sessions are the\n" +
			"service's own Redis keys, in no order. With a session name, it also shows that session's state;\n" +
			"--raw prints the state unchanged.",
		Example: "  holdfast sessions inspect arena\n  holdfast sessions inspect arena lobby\n  holdfast sessions inspect arena lobby --raw | jq .",
		RunE: cli.InApp(func(ctx context.Context, name string, given []string) error {
			if len(given) == 2 {
				return inspectSession(ctx, cli, name, given[0], given[1], raw)
			}
			if raw {
				return command.Usagef("--raw requires a session name")
			}
			if limit < 1 || limit > 10_000 {
				return command.Usagef("--limit %d: want 1 to 10000", limit)
			}
			all, err := cli.API().ServiceSessions(ctx, name, given[0], replica, time.Time{}, limit)
			if err != nil {
				return err
			}
			all = all[:min(len(all), limit)]
			if cli.JSON {
				return cli.PrintJSON(all)
			}
			if len(all) == 0 {
				cli.Note(given[0] + " has no sessions")
				return nil
			}
			return sessionTable(cli, all).Write(cli.Stdout)
		}),
	}
	cmd.Flags().StringVar(&replica, "replica", "", "only sessions owned by this replica")
	cmd.Flags().IntVar(&limit, "limit", 1000, "maximum number of sessions")
	cmd.Flags().BoolVar(&raw, "raw", false, "print only the session's state")
	return cmd
}

func sessionTable(cli *command.CLI, all []api.SessionView) *output.Table {
	if all[0].Type != "" {
		t := output.NewTable("SESSION", "TYPE", "DB", "TTL")
		for _, s := range all {
			t.AddRow(output.Printable(s.Name), s.Type, fmt.Sprint(s.DB), timeUntil(cli, s.Expires))
		}
		return t
	}
	t := output.NewTable("SESSION", "OWNER", "EPOCH", "STATE", "TTL")
	for _, s := range all {
		t.AddRow(output.Printable(s.Name), s.Owner, fmt.Sprint(s.Epoch), output.Size(s.Bytes), timeUntil(cli, s.Expires))
	}
	return t
}

// timeUntil says how long it is until t.
func timeUntil(cli *command.CLI, t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return output.Age(t, cli.Now())
}

func inspectSession(ctx context.Context, cli *command.CLI, app, service, session string, raw bool) error {
	all, err := cli.API().Session(ctx, app, service, session)
	switch {
	case err != nil:
		return err
	case cli.JSON:
		return cli.PrintJSON(all)
	case raw:
		for _, item := range all[0].State {
			if _, err := cli.Stdout.Write(item); err != nil {
				return err
			}
		}
		return nil
	}
	if err := sessionTable(cli, all).Write(cli.Stdout); err != nil {
		return err
	}
	for _, s := range all {
		for _, item := range s.State {
			cli.Printf("%s\n", output.Printable(string(item)))
		}
	}
	return nil
}

func moveCommand(cli *command.CLI) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use: "move SERVICE SESSION", Short: "Move an owned session to another replica", Args: command.Args(2, 2),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		Long: "The session continues on another replica from its last saved state. A service with hand_over is\n" +
			"first asked to save and release it. In-flight requests finish on the old owner, and resumable\n" +
			"WebSockets stay open.",
		Example: "  holdfast sessions move arena lobby\n  holdfast sessions move arena lobby --to arcade-arena-2-x7k2pq",
		RunE: cli.InApp(func(ctx context.Context, name string, given []string) error {
			s, err := cli.API().MoveSession(ctx, name, given[0], given[1], to)
			if err != nil {
				return err
			}
			return cli.PrintResult(s, "%s is owned by %s, in epoch %d\n", output.Printable(s.Name), cmp.Or(s.Owner, "nobody"), s.Epoch)
		}),
	}
	cmd.Flags().StringVar(&to, "to", "", "new owner (default: the replica with the fewest sessions)")
	return cmd
}

func drainCommand(cli *command.CLI) *cobra.Command {
	var undo bool
	cmd := &cobra.Command{
		Use: "drain REPLICA", Short: "Move all owned sessions off a replica and assign it no new ones", Args: command.Args(1, 1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		Long: "Moves each session of the replica (an ID or SERVICE.SLOT) to the replica with the fewest, as\n" +
			"`holdfast sessions move` does. The replica gets no new sessions while others are ready, until you\n" +
			"run this with --undo. Updates, scale-in and node drains do this automatically.",
		Example: "  holdfast sessions drain arena.2\n  holdfast sessions drain arena.2 --undo",
		RunE: func(cmd *cobra.Command, given []string) error {
			r, err := replicacmd.Resolve(cmd.Context(), cli, given[0])
			if err != nil {
				return err
			}
			done, err := cli.API().DrainSessions(cmd.Context(), r.App, r.Service, r.ID, undo)
			switch {
			case err != nil:
				return err
			case cli.JSON:
				return cli.PrintJSON(done)
			case undo:
				cli.Printf("%s gets new sessions again\n", r.ID)
			default:
				cli.Printf("moved %d sessions of %s; it gets no new ones\n", done.Moved, r.ID)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "assign it new sessions again")
	return cmd
}

func exportCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "export SERVICE [FILE]", Short: "Export a service's sessions", Args: command.Args(1, 2),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		Long: "Writes JSON lines that `holdfast sessions import` can load into this cluster, another cluster or\n" +
			"Redis. Each session is internally consistent. FILE - or none is standard output. Protect the output:\n" +
			"it contains session secrets.",
		Example: "  holdfast sessions export cart carts.ndjson",
		RunE: cli.InApp(func(ctx context.Context, name string, given []string) error {
			dump, err := cli.API().ExportSessions(ctx, name, given[0])
			if err != nil {
				return err
			}
			defer dump.Close()
			if len(given) == 1 || given[1] == "-" {
				_, err := ownership.CheckDump(io.TeeReader(dump, cli.Stdout))
				return err
			}
			check, feed := io.Pipe()
			go func() {
				n, err := ownership.CheckDump(io.TeeReader(dump, feed))
				if err == nil {
					cli.Note(fmt.Sprintf("exported %d sessions", n))
				}
				feed.CloseWithError(err)
			}()
			return command.CopyToFile(given[1], check)
		}),
	}
}

func importCommand(cli *command.CLI) *cobra.Command {
	var replace bool
	cmd := &cobra.Command{
		Use: "import SERVICE FILE", Short: "Import exported sessions into a service", Args: command.Args(2, 2),
		Long: "Existing sessions are kept unless --replace is given. A replaced owned session uses the imported\n" +
			"state from its next request. The whole file is validated before anything is imported.",
		Example: "  holdfast sessions import cart carts.ndjson", ValidArgsFunction: completeImport(cli),
		RunE: func(cmd *cobra.Command, given []string) error {
			f, err := os.Open(given[1])
			if err != nil {
				return command.Usagef("import: %s", err)
			}
			defer f.Close()
			if _, err := ownership.CheckDump(f); err != nil {
				return command.Usagef("import: %s: %s", given[1], err)
			}
			if _, err := f.Seek(0, io.SeekStart); err != nil {
				return command.Usagef("import: %s", err)
			}
			name, err := cli.AppName(cmd.Context())
			if err != nil {
				return err
			}
			done, err := cli.API().ImportSessions(cmd.Context(), name, given[0], f, replace)
			if err != nil {
				return err
			}
			return cli.PrintResult(done, "imported %d sessions; %d already existed, %d had expired\n", done.Read-done.Existing-done.Expired, done.Existing, done.Expired)
		},
	}
	cmd.Flags().BoolVar(&replace, "replace", false, "overwrite existing sessions")
	return cmd
}

// completeImport completes the service, then a file.
func completeImport(cli *command.CLI) cobra.CompletionFunc {
	return func(cmd *cobra.Command, given []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(given) == 1 {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return cli.Complete(1, command.ServiceNames)(cmd, given, prefix)
	}
}

func topCommand(cli *command.CLI) *cobra.Command {
	var interval time.Duration
	var once bool
	cmd := &cobra.Command{
		Use: "top", Short: "Show session store usage: keys, bytes and commands per second", Args: command.Args(0, 0),
		Long: "On a terminal it refreshes until ctrl-c. Otherwise, or with --once, it measures one interval and\n" +
			"prints once. Reads are counted on this node, writes on all nodes.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if interval < 100*time.Millisecond {
				return command.Usagef("--interval %s: want at least 100ms", interval)
			}
			return command.SilenceInterrupt(sessionsTop(cmd.Context(), cli, interval, once || !output.IsTerminal(cli.Stdout)))
		},
	}
	cmd.Flags().DurationVar(&interval, "interval", time.Second, "time between two measurements")
	cmd.Flags().BoolVar(&once, "once", false, "print once and exit")
	return cmd
}

// sessionRates holds a service's session activity between two samples.
type sessionRates struct {
	holdfast.SessionStatus
	ReadRate  float64 `json:"readRate"` // commands a second
	WriteRate float64 `json:"writeRate"`
	KeyRate   float64 `json:"keyRate"` // net change in keys per second
}

func sessionsTop(ctx context.Context, cli *command.CLI, interval time.Duration, once bool) error {
	screen := &output.Redraw{W: cli.Stdout}
	var last []holdfast.SessionStatus
	var at time.Time
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for first := true; ; first = false {
		all, err := cli.API().Sessions(ctx)
		if err != nil {
			return err
		}
		now := cli.Now()
		if !first {
			rows := ratesOf(last, all, now.Sub(at))
			if once && len(rows) == 0 && !cli.JSON {
				cli.Note(noSessions)
				return nil
			}
			if err := cli.PrintSample(screen, rows, ratesTable(rows), once); err != nil || once {
				return err
			}
		}
		last, at = all, now
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}

// ratesOf computes rates from two samples, busiest first.
func ratesOf(before, now []holdfast.SessionStatus, took time.Duration) []sessionRates {
	rows := make([]sessionRates, 0, len(now))
	for _, s := range now {
		row := sessionRates{SessionStatus: s}
		for _, was := range before {
			if was.App == s.App && was.Service == s.Service && was.Reads <= s.Reads && was.Writes <= s.Writes && took > 0 {
				row.ReadRate = float64(s.Reads-was.Reads) / took.Seconds()
				row.WriteRate = float64(s.Writes-was.Writes) / took.Seconds()
				row.KeyRate = float64(s.Keys-was.Keys) / took.Seconds()
			}
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(a, b sessionRates) int {
		return cmp.Compare(b.ReadRate+b.WriteRate, a.ReadRate+a.WriteRate)
	})
	return rows
}

func ratesTable(rows []sessionRates) *output.Table {
	t := output.NewTable("SERVICE", "KEYS", "BYTES", "READS/S", "WRITES/S", "KEYS/S")
	for _, r := range rows {
		t.AddRow(r.App+"/"+r.Service, fmt.Sprint(r.Keys), output.Size(r.Bytes), fmt.Sprintf("%.0f", r.ReadRate), fmt.Sprintf("%.0f", r.WriteRate), fmt.Sprintf("%+.1f", r.KeyRate))
	}
	return t
}
