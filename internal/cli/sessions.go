package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) sessionsCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "sessions", Short: "Inspect, move, export and import sessions", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	cmd.AddCommand(
		a.sessionsListCommand(), a.sessionsTopCommand(), a.sessionsInspectCommand(), a.sessionsMoveCommand(), a.sessionsDrainCommand(),
		a.sessionsExportCommand(), a.sessionsImportCommand(),
	)
	return cmd
}

const noSessions = "this node stores no sessions"

func (a *app) sessionsListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the services whose sessions this node stores", Args: args(0, 0),
		Long: "Shows each service's key count, size, Raft leader and replica nodes. A write is acknowledged once a\n" +
			"majority of those nodes has it.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := a.api().Sessions(cmd.Context())
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(all)
			}
			v, err := a.api().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			names := map[string]string{"": "-"}
			for _, n := range v.Nodes {
				names[n.ID] = n.Name
			}
			if len(all) == 0 {
				a.note(noSessions)
				return nil
			}
			t := newTable("SERVICE", "KEYS", "BYTES", "LEADER", "NODES", "LAGGING", "SHARED WITH")
			for _, s := range all {
				t.row(s.App+"/"+s.Service, fmt.Sprint(s.Keys), size(s.Bytes), names[s.Leader], named(names, s.Voters), named(names, s.Lagging),
					cmp.Or(strings.Join(s.Guests, ", "), "-"))
			}
			return t.write(a.Stdout)
		},
	}
}

// named lists nodes by their names.
func named(names map[string]string, ids []string) string {
	if len(ids) == 0 {
		return "-"
	}
	var out []string
	for _, id := range ids {
		out = append(out, names[id])
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

func (a *app) sessionsInspectCommand() *cobra.Command {
	var replica string
	var limit int
	var raw bool
	cmd := &cobra.Command{
		Use: "inspect SERVICE [SESSION]", Short: "List a service's sessions, or show one with its state", Args: args(1, 2),
		ValidArgsFunction: a.complete(1, a.serviceNames),
		Long: "Owned sessions are sorted by expiry and show their owner and epoch. Shared sessions are the\n" +
			"service's own Redis keys, in no order. With a session name, it also shows that session's state;\n" +
			"--raw prints the state unchanged.",
		Example: "  holdfast sessions inspect arena\n  holdfast sessions inspect arena lobby\n  holdfast sessions inspect arena lobby --raw | jq .",
		RunE: func(cmd *cobra.Command, given []string) error {
			name, err := a.appName(cmd.Context())
			if err != nil {
				return err
			}
			if len(given) == 2 {
				return a.inspectSession(cmd.Context(), name, given[0], given[1], raw)
			}
			if raw {
				return usage("--raw requires a session name")
			}
			if limit < 1 || limit > 10_000 {
				return usage("--limit %d: want 1 to 10000", limit)
			}
			all, err := a.api().ServiceSessions(cmd.Context(), name, given[0], replica, time.Time{}, limit)
			if err != nil {
				return err
			}
			all = all[:min(len(all), limit)]
			if a.json {
				return a.printJSON(all)
			}
			if len(all) == 0 {
				a.note(given[0] + " has no sessions")
				return nil
			}
			return a.sessionTable(all).write(a.Stdout)
		},
	}
	cmd.Flags().StringVar(&replica, "replica", "", "only sessions owned by this replica")
	cmd.Flags().IntVar(&limit, "limit", 1000, "maximum number of sessions")
	cmd.Flags().BoolVar(&raw, "raw", false, "print only the session's state")
	return cmd
}

func (a *app) sessionTable(all []api.SessionView) *table {
	if all[0].Type != "" {
		t := newTable("SESSION", "TYPE", "DB", "TTL")
		for _, s := range all {
			t.row(printable(s.Name), s.Type, fmt.Sprint(s.DB), a.until(s.Expires))
		}
		return t
	}
	t := newTable("SESSION", "OWNER", "EPOCH", "STATE", "TTL")
	for _, s := range all {
		t.row(printable(s.Name), s.Owner, fmt.Sprint(s.Epoch), size(s.Bytes), a.until(s.Expires))
	}
	return t
}

// until says how long it is until t.
func (a *app) until(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return since(t, a.Now())
}

// printable formats a client-chosen name as one printable word.
func printable(name string) string {
	if name != "" && strings.IndexFunc(name, func(r rune) bool { return !unicode.IsGraphic(r) || r == unicode.ReplacementChar }) < 0 {
		return name
	}
	return fmt.Sprintf("%q", name)
}

func (a *app) inspectSession(ctx context.Context, app, service, session string, raw bool) error {
	all, err := a.api().Session(ctx, app, service, session)
	switch {
	case err != nil:
		return err
	case a.json:
		return a.printJSON(all)
	case raw:
		for _, item := range all[0].State {
			if _, err := a.Stdout.Write(item); err != nil {
				return err
			}
		}
		return nil
	}
	if err := a.sessionTable(all).write(a.Stdout); err != nil {
		return err
	}
	for _, s := range all {
		for _, item := range s.State {
			a.printf("%s\n", printable(string(item)))
		}
	}
	return nil
}

func (a *app) sessionsMoveCommand() *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use: "move SERVICE SESSION", Short: "Move an owned session to another replica", Args: args(2, 2),
		ValidArgsFunction: a.complete(1, a.serviceNames),
		Long: "The session continues on another replica from its last saved state. A service with hand_over is\n" +
			"first asked to save and release it. In-flight requests finish on the old owner, and resumable\n" +
			"WebSockets stay open.",
		Example: "  holdfast sessions move arena lobby\n  holdfast sessions move arena lobby --to arcade-arena-2-x7k2pq",
		RunE: func(cmd *cobra.Command, given []string) error {
			name, err := a.appName(cmd.Context())
			if err != nil {
				return err
			}
			s, err := a.api().MoveSession(cmd.Context(), name, given[0], given[1], to)
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(s)
			}
			a.printf("%s is owned by %s, in epoch %d\n", printable(s.Name), cmp.Or(s.Owner, "nobody"), s.Epoch)
			return nil
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "new owner (default: the replica with the fewest sessions)")
	return cmd
}

func (a *app) sessionsDrainCommand() *cobra.Command {
	var undo bool
	cmd := &cobra.Command{
		Use: "drain REPLICA", Short: "Move all owned sessions off a replica and assign it no new ones", Args: args(1, 1),
		ValidArgsFunction: a.completeServices,
		Long: "Moves each session of the replica (an ID or SERVICE.SLOT) to the replica with the fewest, as\n" +
			"`holdfast sessions move` does. The replica gets no new sessions while others are ready, until you\n" +
			"run this with --undo. Updates, scale-in and node drains do this automatically.",
		Example: "  holdfast sessions drain arena.2\n  holdfast sessions drain arena.2 --undo",
		RunE: func(cmd *cobra.Command, given []string) error {
			r, err := a.resolve(cmd.Context(), given[0])
			if err != nil {
				return err
			}
			done, err := a.api().DrainSessions(cmd.Context(), r.App, r.Service, r.ID, undo)
			switch {
			case err != nil:
				return err
			case a.json:
				return a.printJSON(done)
			case undo:
				a.printf("%s gets new sessions again\n", r.ID)
			default:
				a.printf("moved %d sessions of %s; it gets no new ones\n", done.Moved, r.ID)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "assign it new sessions again")
	return cmd
}

func (a *app) sessionsExportCommand() *cobra.Command {
	return &cobra.Command{
		Use: "export SERVICE [FILE]", Short: "Export a service's sessions", Args: args(1, 2),
		ValidArgsFunction: a.complete(1, a.serviceNames),
		Long: "Writes JSON lines that `holdfast sessions import` can load into this cluster, another cluster or\n" +
			"Redis. Each session is internally consistent. FILE - or none is standard output. Protect the output:\n" +
			"it contains session secrets.",
		Example: "  holdfast sessions export cart carts.ndjson",
		RunE: func(cmd *cobra.Command, given []string) error {
			name, err := a.appName(cmd.Context())
			if err != nil {
				return err
			}
			dump, err := a.api().ExportSessions(cmd.Context(), name, given[0])
			if err != nil {
				return err
			}
			defer dump.Close()
			if len(given) == 1 || given[1] == "-" {
				_, err := ownership.CheckDump(io.TeeReader(dump, a.Stdout))
				return err
			}
			check, feed := io.Pipe()
			go func() {
				n, err := ownership.CheckDump(io.TeeReader(dump, feed))
				if err == nil {
					a.note(fmt.Sprintf("exported %d sessions", n))
				}
				feed.CloseWithError(err)
			}()
			return writeFileAtomic(given[1], check)
		},
	}
}

func (a *app) sessionsImportCommand() *cobra.Command {
	var replace bool
	cmd := &cobra.Command{
		Use: "import SERVICE FILE", Short: "Import exported sessions into a service", Args: args(2, 2),
		Long: "Existing sessions are kept unless --replace is given. A replaced owned session uses the imported\n" +
			"state from its next request. The whole file is validated before anything is imported.",
		Example: "  holdfast sessions import cart carts.ndjson", ValidArgsFunction: a.completeImport,
		RunE: func(cmd *cobra.Command, given []string) error {
			f, err := os.Open(given[1])
			if err != nil {
				return usage("import: %s", err)
			}
			defer f.Close()
			if _, err := ownership.CheckDump(f); err != nil {
				return usage("import: %s: %s", given[1], err)
			}
			if _, err := f.Seek(0, io.SeekStart); err != nil {
				return usage("import: %s", err)
			}
			name, err := a.appName(cmd.Context())
			if err != nil {
				return err
			}
			done, err := a.api().ImportSessions(cmd.Context(), name, given[0], f, replace)
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(done)
			}
			a.printf("imported %d sessions; %d already existed, %d had expired\n", done.Read-done.Existing-done.Expired, done.Existing, done.Expired)
			return nil
		},
	}
	cmd.Flags().BoolVar(&replace, "replace", false, "overwrite existing sessions")
	return cmd
}

// completeImport completes the service, then a file.
func (a *app) completeImport(cmd *cobra.Command, given []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(given) == 1 {
		return nil, cobra.ShellCompDirectiveDefault
	}
	return a.complete(1, a.serviceNames)(cmd, given, prefix)
}

func (a *app) sessionsTopCommand() *cobra.Command {
	var interval time.Duration
	var once bool
	cmd := &cobra.Command{
		Use: "top", Short: "Show session store usage: keys, bytes and commands per second", Args: args(0, 0),
		Long: "On a terminal it refreshes until ctrl-c. Otherwise, or with --once, it measures one interval and\n" +
			"prints once. Reads are counted on this node, writes on all nodes.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if interval < 100*time.Millisecond {
				return usage("--interval %s: want at least 100ms", interval)
			}
			return silenceInterrupt(a.sessionsTop(cmd.Context(), interval, once || !isTerminal(a.Stdout)))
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

func (a *app) sessionsTop(ctx context.Context, interval time.Duration, once bool) error {
	screen := &redraw{app: a}
	var last []holdfast.SessionStatus
	var at time.Time
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for first := true; ; first = false {
		all, err := a.api().Sessions(ctx)
		if err != nil {
			return err
		}
		now := a.Now()
		if !first {
			rows := ratesOf(last, all, now.Sub(at))
			if once && len(rows) == 0 && !a.json {
				a.note(noSessions)
				return nil
			}
			if err := screen.show(rows, ratesTable(rows), once); err != nil || once {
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

func ratesTable(rows []sessionRates) *table {
	t := newTable("SERVICE", "KEYS", "BYTES", "READS/S", "WRITES/S", "KEYS/S")
	for _, r := range rows {
		t.row(r.App+"/"+r.Service, fmt.Sprint(r.Keys), size(r.Bytes), fmt.Sprintf("%.0f", r.ReadRate), fmt.Sprintf("%.0f", r.WriteRate), fmt.Sprintf("%+.1f", r.KeyRate))
	}
	return t
}
