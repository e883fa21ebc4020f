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
			from, _, err := command.ParseTimes(since, "", follow, cli.Now())
			if err != nil {
				return err
			}
			n, err := command.ParseTail(tail, "entries")
			if err != nil {
				return err
			}
			st, named := cli.OutStyle(), cli.NodeNamer(cmd.Context())
			entries := cli.API().Audit(cmd.Context(), api.AuditRequest{App: app, Since: from, Tail: n, Follow: follow})
			return command.PrintLog(cmd.Context(), cli, entries, follow, func(e holdfast.AuditEntry) string { return auditLine(st, named, e) })
		},
	}
	fl := cmd.Flags()
	fl.StringVarP(&app, "app", "p", "", "only entries for this app (default: all)")
	_ = cmd.RegisterFlagCompletionFunc("app", cli.CompleteApp) // the flag exists
	fl.StringVar(&since, "since", "", "only entries since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	fl.StringVarP(&tail, "tail", "n", "all", "number of recent entries to print")
	fl.BoolVarP(&follow, "follow", "f", false, "keep printing new entries")
	return cmd
}

func auditLine(st output.Style, named *strings.Replacer, e holdfast.AuditEntry) string {
	outcome := fmt.Sprintf("%-7s", e.Outcome)
	if e.Outcome == holdfast.OutcomeRefused || e.Outcome == holdfast.OutcomeFailed {
		outcome = st.Red(outcome)
	}
	return fmt.Sprintf("%s  %-12s  %-15s  %s  %-16s  %-24s  %s",
		st.Dim(e.Time.Local().Format("2006-01-02 15:04:05.000")), e.Who, e.From, outcome, e.Operation, named.Replace(auditSubject(e)), named.Replace(output.ShortDigests(e.Detail)))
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
