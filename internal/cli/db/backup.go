package db

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	encryption "filippo.io/age"
	"github.com/spf13/cobra"

	clustercmd "github.com/holdfast/holdfast/internal/cli/cluster"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// runTool runs a backup tool in a replica of s, preferably the primary. It sends input as JSON and passes the output to read.
func runTool(ctx context.Context, cli *command.CLI, s *api.ServiceView, tool string, input any, read func(io.Reader) error) error {
	i := slices.IndexFunc(s.Replicas, replicacmd.IsPrimary)
	if i < 0 {
		i = slices.IndexFunc(s.Replicas, func(r api.ReplicaView) bool {
			return r.Status.Database != nil && !r.Status.State.Ended() && r.Status.State != holdfast.Unknown
		})
	}
	if i < 0 {
		return holdfast.Errorf(holdfast.ErrUnavailable, "database %s has no running replica, which is needed to reach its backups: start it, with a new volume if necessary", s.Name)
	}
	p, err := cli.API().Exec(ctx, s.Replicas[i].ID, api.ExecSpec{Args: []string{database.ProgramPath, database.ManagerCommand, tool}})
	if err != nil {
		return err
	}
	defer p.Close()
	defer context.AfterFunc(ctx, func() { p.Close() })()
	var complaint bytes.Buffer
	complained := make(chan struct{})
	go func() {
		defer close(complained)
		io.Copy(&complaint, io.LimitReader(p.Stderr(), 4<<10)) //nolint:errcheck // Wait reports a broken connection
	}()
	_ = json.NewEncoder(p.Stdin()).Encode(input) // likewise
	output := &endReader{r: p.Stdout()}
	if err = read(output); err != nil && !output.ended { // the tool did not cause it
		return err
	}
	_, _ = io.Copy(io.Discard, output)
	code, waitErr := p.Wait()
	if <-complained; waitErr == nil && code != 0 {
		return errors.New(strings.TrimPrefix(strings.TrimSpace(complaint.String()), "holdfast: "))
	}
	return cmp.Or(ctx.Err(), waitErr, err)
}

// endReader notes whether r has ended.
type endReader struct {
	r     io.Reader
	ended bool
}

func (e *endReader) Read(p []byte) (int, error) {
	n, err := e.r.Read(p)
	e.ended = err != nil
	return n, err
}

func decodeInto(v any) func(io.Reader) error {
	return func(r io.Reader) error { return json.NewDecoder(r).Decode(v) }
}

func backupCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "backup [SERVICE]", Short: "Take a backup now, and archive the log", Args: command.Args(0, 1),
		Long: "The backup goes to the destination in x-holdfast.database.backup, and counts towards its keep.",
		RunE: func(cmd *cobra.Command, given []string) error {
			s, err := findDatabase(cmd.Context(), cli, given)
			if err != nil {
				return err
			}
			cli.Note("backing up database %s", s.Name)
			var base backup.Base
			if err := runTool(cmd.Context(), cli, &s, database.TakeTool, nil, decodeInto(&base)); err != nil {
				return err
			}
			return cli.PrintResult(base, "stored backup %s (%s)\n", base.ID, output.Size(base.Bytes))
		},
	}
}

// listedBackup is a row of db backups.
type listedBackup struct {
	backup.Base
	Until      time.Time `json:"until"` // the latest time that it can be restored to
	Generation string    `json:"generation"`
	Current    bool      `json:"current"` // it is a backup of the running database
}

func backupsCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "backups [SERVICE]", Short: "List the backups in a database's destination", Args: command.Args(0, 1),
		Long: "A database that is created anew or restored starts a new generation. The backups of earlier generations never expire.",
		RunE: func(cmd *cobra.Command, given []string) error {
			s, err := findDatabase(cmd.Context(), cli, given)
			if err != nil {
				return err
			}
			var all []backup.Series
			if err := runTool(cmd.Context(), cli, &s, database.ListTool, nil, decodeInto(&all)); err != nil {
				return err
			}
			rows := []listedBackup{}
			for _, series := range all {
				for _, b := range series.Bases {
					generation := path.Base(series.Folder)
					rows = append(rows, listedBackup{b, series.Until(b), generation, generation == s.Database.ID})
				}
			}
			slices.SortFunc(rows, func(a, b listedBackup) int { return a.Finished.Compare(b.Finished) })
			if cli.JSON {
				return cli.PrintJSON(rows)
			}
			t := output.NewTable("BACKUP", "SIZE", "RESTORABLE FROM", "UNTIL", "GENERATION")
			for _, r := range rows {
				if r.Current {
					r.Generation += " (current)"
				}
				from := r.Finished.Add(time.Second - 1).Truncate(time.Second) // so that --time accepts it
				t.AddRow(r.ID, output.Size(r.Bytes), localTime(from), localTime(slices.MaxFunc([]time.Time{from, r.Until}, time.Time.Compare)), r.Generation)
			}
			return t.Write(cli.Stdout)
		},
	}
}

func localTime(t time.Time) string { return t.Local().Format(time.RFC3339) }

// parseRestoreTime parses --time. It returns the zero time for "".
func parseRestoreTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if ago, err := time.ParseDuration(text); err == nil && ago > 0 {
		return now.Add(-ago), nil
	}
	for _, zone := range []string{"Z07:00", "Z07", ""} {
		if t, err := time.ParseInLocation("2006-01-02T15:04:05"+zone, strings.Replace(text, " ", "T", 1), time.Local); err == nil {
			return t, nil
		}
	}
	return time.Time{}, command.Usagef("--time %s: want a time such as 2026-03-01T14:05:00Z or \"2026-03-01 14:05:00\" (local), or an age such as 15m", text)
}

func restoreCommand(cli *command.CLI) *cobra.Command {
	var keyFile, id, at, volume string
	cmd := &cobra.Command{
		Use: "restore [SERVICE] --key FILE", Short: "Restore a backup into a new volume", Args: command.Args(0, 1),
		Long: "The running database is not changed. Afterwards, give its volume the new name in the Compose file, or mount the new volume\n" +
			"in a second service to copy rows back. PostgreSQL can be restored to any time that holdfast db backups shows, and by default\n" +
			"to the end of its archived log. For MariaDB and MySQL, --time selects the last backup before then.\n" +
			"The data is decrypted by this command, so the key never reaches the cluster.",
		Example: "  holdfast db restore --key backup.key --time '2026-03-01 14:05:00'\n  holdfast db restore --key backup.key --time 15m --volume shop_before",
		RunE: func(cmd *cobra.Command, given []string) error {
			ctx := cmd.Context()
			if keyFile == "" {
				return command.Usagef("give --key FILE, the age secret key that the backup was encrypted for")
			}
			target, err := parseRestoreTime(at, cli.Now())
			if err != nil {
				return err
			}
			keys, err := clustercmd.ReadBackupKeys(keyFile)
			if err != nil {
				return err
			}
			s, err := findDatabase(ctx, cli, given)
			if err != nil {
				return err
			}
			plan, err := planRestore(ctx, cli, &s, id, target)
			if err != nil {
				return err
			}
			return restoreInto(ctx, cli, &s, plan, keys, cmp.Or(volume, s.App+"_"+s.Name+"-"+plan.State.UTC().Format("20060102-150405")))
		},
	}
	cmd.Flags().StringVar(&keyFile, "key", "", "FILE of the age secret key")
	cmd.Flags().StringVar(&id, "backup", "", "backup to start from (default: the newest that is early enough)")
	cmd.Flags().StringVar(&at, "time", "", "time to restore to, or how long ago (default: the latest possible)")
	cmd.Flags().StringVar(&volume, "volume", "", "name of the new volume (default: APP_SERVICE-TIME)")
	return cmd
}

// planRestore chooses what to restore, after the primary has archived its latest commits.
func planRestore(ctx context.Context, cli *command.CLI, s *api.ServiceView, id string, target time.Time) (backup.Plan, error) {
	if s.Database.Open && s.Database.Engine == holdfast.Postgres {
		if err := runTool(ctx, cli, s, database.FlushTool, nil, decodeInto(new(any))); err != nil {
			cli.Note("%s the latest commits may not be in the archive: %v", cli.ErrStyle().Yellow("warning:"), err)
		}
	}
	var all []backup.Series
	if err := runTool(ctx, cli, s, database.ListTool, nil, decodeInto(&all)); err != nil {
		return backup.Plan{}, err
	}
	plan, err := backup.Choose(all, id, target)
	if err == nil && id == "" && len(all) > 1 && path.Base(plan.Folder) == s.Database.ID {
		cli.Note("%s this is a backup of the running database; for one of an earlier generation, see holdfast db backups", cli.ErrStyle().Yellow("warning:"))
	}
	return plan, err
}

// restoreInto carries out plan into a new volume.
func restoreInto(ctx context.Context, cli *command.CLI, s *api.ServiceView, plan backup.Plan, keys []encryption.Identity, volume string) error {
	cli.Note("restoring backup %s (%s) and %d log files into volume %s", plan.Base.ID, output.Size(plan.Base.Bytes), len(plan.Log), volume)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, w := io.Pipe()
	restored := make(chan error, 1)
	go func() {
		err := runTool(ctx, cli, s, database.SendTool, plan.Objects(), func(objects io.Reader) error {
			return backup.Restore(w, plan, withProgress(cli, objects), keys)
		})
		restored <- err
		w.CloseWithError(err) // an error aborts the import, which then leaves no volume
	}()
	info, err := cli.API().ImportVolume(ctx, volume, r)
	if err != nil {
		select {
		case cause := <-restored:
			if cause != nil && !errors.Is(cause, io.ErrClosedPipe) {
				err = cause
			}
		default:
			r.Close()
		}
		return fmt.Errorf("nothing was restored: %w", err)
	}
	if cli.JSON {
		return cli.PrintJSON(info)
	}
	cli.Printf("volume %s has database %s as of %s\n", volume, s.Name, localTime(plan.State))
	cli.Note("to use it, add name: %s to the database's entry under volumes:, and run holdfast up; volume %s keeps the current data", volume, s.Database.Volume)
	return nil
}

// withProgress returns a reader that notes every five seconds how much it has read from r.
func withProgress(cli *command.CLI, r io.Reader) io.Reader {
	var total int64
	noted := cli.Now()
	return readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if total += int64(n); cli.Now().Sub(noted) >= 5*time.Second {
			noted = cli.Now()
			cli.Note("read %s", output.Size(total))
		}
		return n, err
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func keyCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "key FILE", Short: "Create a key for backups unless it exists, and print its public key", Args: command.Args(1, 1),
		RunE: func(_ *cobra.Command, given []string) error {
			public, err := clustercmd.PublicBackupKey(cli, given[0])
			if err == nil {
				cli.Printf("%s\n", public)
			}
			return err
		},
	}
}

// backupLine describes the backups of s for db status. It is "" if the primary reports none.
func backupLine(cli *command.CLI, s *api.ServiceView) string {
	i := slices.IndexFunc(s.Replicas, replicacmd.IsPrimary)
	if i < 0 {
		return ""
	}
	b := s.Replicas[i].Status.Database.Backup
	var parts []string
	if b.Error != "" {
		parts = append(parts, cli.OutStyle().Red("backups fail")+": "+b.Error)
	}
	if !b.Last.IsZero() {
		parts = append(parts, "last backup "+output.Duration(cli.Now().Sub(b.Last))+" ago")
	}
	if !b.Archived.IsZero() {
		parts = append(parts, "log archived "+output.Duration(cli.Now().Sub(b.Archived))+" ago")
	}
	return strings.Join(parts, "; ")
}
