package app

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// EventsCommand returns the command `holdfast events`.
func EventsCommand(cli *command.CLI) *cobra.Command {
	var follow bool
	var tail, from, to string
	cmd := &cobra.Command{
		Use:   "events [SERVICE]",
		Short: "Print cluster events",
		Example: "  holdfast events -n 20        the last 20\n" +
			"  holdfast events -f web       follow the events of one service",
		Args:              command.Args(0, 1),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			n, err := command.ParseTail(tail, "events")
			if err != nil {
				return err
			}
			since, until, err := command.ParseTimes(from, to, follow, cli.Now())
			if err != nil {
				return err
			}
			name, err := cli.MaybeAppName(cmd.Context())
			if err != nil {
				return err
			}
			req := api.EventsRequest{App: name, Service: strings.Join(given, ""), Since: since, Until: until, Tail: n, Follow: follow}
			st, named := cli.OutStyle(), cli.NodeNamer(cmd.Context())
			return command.PrintLog(cmd.Context(), cli, cli.API().Events(cmd.Context(), req), follow, func(e holdfast.Event) string {
				return eventLine(st, named, e)
			})
		},
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events")
	cmd.Flags().StringVar(&from, "since", "", "only events since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	cmd.Flags().StringVar(&to, "until", "", "only events before a duration ago or a time")
	cmd.Flags().StringVarP(&tail, "tail", "n", "all", "number of recent events to print")
	return cmd
}

func eventLine(st output.Style, named *strings.Replacer, e holdfast.Event) string {
	return fmt.Sprintf("%s  %s  %-24s  %s",
		st.Dim(e.Time.Local().Format("2006-01-02 15:04:05.000")), eventColour(st, e.Type), named.Replace(subject(e)), named.Replace(output.ShortDigests(e.Message)))
}

func eventColour(st output.Style, t holdfast.EventType) string {
	text := fmt.Sprintf("%-20s", t)
	switch t {
	case holdfast.ReplicaFailed, holdfast.RolloutFailed, holdfast.RolloutRolledBack, holdfast.ServiceBackedOff:
		return st.Red(text)
	case holdfast.ReplicaReady, holdfast.RolloutDone:
		return st.Green(text)
	}
	return text
}

// subject returns the most specific name of the event's subject.
func subject(e holdfast.Event) string {
	switch {
	case e.Replica != "":
		return e.Replica
	case e.Service != "":
		return e.App + "/" + e.Service
	case e.App != "":
		return e.App
	}
	return e.Node
}
