package cluster

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// AuditCommand returns the command `holdfast cluster audit`.
func AuditCommand(cli *command.CLI) *cobra.Command {
	var follow bool
	var app, since, tail string
	cmd := &cobra.Command{
		Use: "audit", Short: "Print the audit log", Args: command.Args(0, 0),
		Long: "The audit log records every change, every denied request and every connection into a replica. It\n" +
			"stores names, never request contents. It keeps the last 10,000 entries, for up to 180 days.",
		Example: "  holdfast cluster audit --app shop --since 24h\n" +
			"  holdfast cluster audit -f",
		RunE: func(cmd *cobra.Command, _ []string) error {
			from, err := command.ParseSince(since, cli.Now())
			if err != nil {
				return command.Usagef("--since %s: want a duration like 10m or a time like 2026-01-02T15:04:05Z", since)
			}
			n, err := command.ParseTail(tail)
			if err != nil {
				return command.Usagef("--tail %s: want a number of entries, or all", tail)
			}
			named := cli.NodeNamer(cmd.Context())
			defer cli.WatchQuorum(cmd.Context(), follow)()
			for e, err := range cli.API().Audit(cmd.Context(), api.AuditRequest{App: app, Since: from, Tail: n, Follow: follow}) {
				if err != nil && follow {
					return command.SilenceInterrupt(err)
				}
				if err == nil {
					err = printAudit(cli, e, named)
				}
				if err != nil {
					return err
				}
			}
			return nil
		},
	}
	fl := cmd.Flags()
	fl.StringVarP(&app, "app", "p", "", "only entries for this app (default: all)")
	fl.StringVar(&since, "since", "", "only entries since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	fl.StringVarP(&tail, "tail", "n", "all", "number of recent entries to print")
	fl.BoolVarP(&follow, "follow", "f", false, "keep printing new entries")
	return cmd
}

func printAudit(cli *command.CLI, e holdfast.AuditEntry, named *strings.Replacer) error {
	if cli.JSON {
		return cli.PrintJSONLine(e)
	}
	st := cli.OutStyle()
	outcome := fmt.Sprintf("%-7s", e.Outcome)
	if e.Outcome == holdfast.OutcomeRefused || e.Outcome == holdfast.OutcomeFailed {
		outcome = st.Red(outcome)
	}
	_, err := fmt.Fprintf(cli.Stdout, "%s  %-12s  %-15s  %s  %-16s  %-24s  %s\n",
		st.Dim(e.Time.Local().Format("2006-01-02 15:04:05.000")), e.Who, e.From, outcome, e.Operation, named.Replace(auditSubject(e)), named.Replace(output.ShortDigests(e.Detail)))
	return err
}

// auditSubject returns the most specific name of the entry's subject.
func auditSubject(e holdfast.AuditEntry) string {
	switch {
	case e.Object != "":
		return e.Object
	case e.Service != "":
		return e.App + "/" + e.Service
	}
	return e.App
}
