package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// psFlags say which replicas ps lists, and how.
type psFlags struct {
	all, quiet, services bool
	status               []string
	filter               string
	format               command.Format
}

// PsCommand returns the command `holdfast ps`.
func PsCommand(cli *command.CLI) *cobra.Command {
	var f psFlags
	cmd := &cobra.Command{
		Use:   "ps [SERVICE...]",
		Short: "List replicas and their status",
		Example: "  holdfast ps              replicas of this directory's app, or of all apps\n" +
			"  holdfast ps -a web       replicas of web, including exited ones",
		Args:              command.Args(0, -1),
		ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE:              func(cmd *cobra.Command, services []string) error { return ps(cmd.Context(), cli, f, services) },
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.all, "all", "a", false, "include replicas that have exited")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only replica IDs")
	fl.BoolVar(&f.services, "services", false, "print only the names of services with matching replicas")
	fl.StringArrayVar(&f.status, "status", nil, "filter by status: created, running, exited or unknown; repeat for several")
	fl.StringVar(&f.filter, "filter", "", "status=STATUS: same as --status")
	f.format.Register(cmd)
	command.NoopFlags(cmd, "orphans", "no-trunc")
	return cmd
}

func ps(ctx context.Context, cli *command.CLI, f psFlags, services []string) error {
	if err := f.check(); err != nil {
		return err
	}
	views, err := cli.AppViews(ctx)
	if err != nil {
		return err
	}
	if views, err = command.OnlyServices(views, services); err != nil {
		return err
	}
	if len(f.status) > 0 {
		f.all = true
		onlyStatus(views, f.status)
	}
	switch {
	case cli.JSON:
		return cli.PrintJSON(views)
	case f.quiet, f.services, f.format.IsCustom():
		return printReplicas(cli, f, views)
	}
	if err := psTable(cli.OutStyle(), cli.Now(), cli.NodeNamer(ctx), views, f.all).Write(cli.Stdout); err != nil {
		return err
	}
	for _, line := range psNotes(cli.Now(), views) {
		cli.Printf("%s\n", line)
	}
	return nil
}

// printReplicas prints replicas for scripts.
func printReplicas(cli *command.CLI, f psFlags, views []api.AppView) error {
	var rows []containerRow
	for _, v := range views {
		for i := range v.Services {
			s, before := &v.Services[i], len(rows)
			for _, r := range s.Replicas {
				if f.all || !r.Status.State.Ended() {
					rows = append(rows, newContainerRow(cli, s, r))
				}
			}
			if f.services && len(rows) > before {
				cli.Printf("%s\n", s.Name)
			}
		}
	}
	switch {
	case f.services:
		return nil
	case !f.quiet:
		return command.PrintRows(cli, f.format, false, rows)
	}
	for _, r := range rows {
		cli.Printf("%s\n", r.ID)
	}
	return nil
}

// psNotes describes the services and rollouts that need attention.
func psNotes(now time.Time, views []api.AppView) []string {
	var out []string
	for _, v := range views {
		out = append(append(out, output.ProblemNotes(v.Services, false)...), output.ProblemNotes(v.Services, true)...)
		out = append(out, output.DrainNotes(now, v.Services)...)
		for _, s := range v.Services {
			if missingReplicas(&s) > 0 {
				out = append(out, fmt.Sprintf("%s: %d of %d replicas are not placed (holdfast plan --why %s)", s.Name, missingReplicas(&s), s.Desired, s.Name))
			}
			switch {
			case s.Paused:
				out = append(out, fmt.Sprintf("%s: the rollout of release %d is paused (holdfast service resume %s)", s.Name, s.Rollout.To, s.Name))
			case s.Rollout.Canary != nil && s.Rollout.Phase == holdfast.Rolling:
				out = append(out, fmt.Sprintf("%s: release %d serves as a canary (holdfast service promote %s, or rollback)", s.Name, s.Rollout.To, s.Name))
			case s.Rollout.Phase == holdfast.RolledBack || s.Rollout.Phase == holdfast.Halted || s.Rollout.Phase == holdfast.RollingBack:
				out = append(out, fmt.Sprintf("%s: %s: %s", s.Name, s.Rollout.Phase, s.Rollout.Reason))
			}
		}
	}
	if len(out) > 0 {
		out = append([]string{""}, out...)
	}
	return out
}

// psTable lists replicas, and services that have none. With several apps the app is a column.
func psTable(st output.Style, now time.Time, named *strings.Replacer, views []api.AppView, all bool) *output.Table {
	head := []string{"SERVICE", "SLOT", "REPLICA", "RELEASE", "STATE", "READY", "RESTARTS", "AGE", "REASON", "NODE", "VM", "PORTS"}
	if len(views) > 1 {
		head = append([]string{"APP"}, head...)
	}
	t := output.NewTable(head...)
	for _, v := range views {
		for _, s := range v.Services {
			rows := psRows(st, now, named, &s, all)
			if len(rows) == 0 || missingReplicas(&s) > 0 {
				rows = append(rows, psLacking(st, now, named, &s))
			}
			for _, cells := range rows {
				if len(views) > 1 {
					cells = append([]string{v.Name}, cells...)
				}
				t.AddRow(cells...)
			}
		}
	}
	return t.OmitEmpty("VM")
}

func psRows(st output.Style, now time.Time, named *strings.Replacer, s *api.ServiceView, all bool) [][]string {
	var rows [][]string
	for _, r := range s.Replicas {
		if !all && r.Status.State.Ended() {
			continue
		}
		rows = append(rows, []string{
			s.Name, strconv.Itoa(r.Slot), r.ID, strconv.Itoa(r.Release), paintState(st, output.ReplicaState(r)), ready(st, r), strconv.Itoa(r.Restarts),
			output.Age(now, r.Created), cmp.Or(output.ReplicaReason(r), roleOf(s, r), output.ReplicaClients(r), placedAs(r)), output.ReplicaNode(r, named),
			cmp.Or(string(r.Accelerator), r.Isolation), output.Ports(r.Ports),
		})
	}
	return rows
}

// missingReplicas returns how many desired replicas do not exist because the service is waiting, not
// because it is failing.
func missingReplicas(s *api.ServiceView) int {
	if s.Backoff.Reason == "" || s.Backoff.Failures > 0 || s.Mode != holdfast.Replicated {
		return 0
	}
	slots := map[int]bool{}
	for _, r := range s.Replicas {
		if !r.Status.State.Ended() || r.Desired == holdfast.Run {
			slots[r.Slot] = true
		}
	}
	return max(0, s.Desired-len(slots))
}

// psLacking returns the row for a service's missing replicas.
func psLacking(st output.Style, now time.Time, named *strings.Replacer, s *api.ServiceView) []string {
	missing := ""
	if n := missingReplicas(s); n > 0 && n < s.Desired {
		missing = fmt.Sprintf("(%d more)", n)
	}
	return []string{
		s.Name, "", missing, strconv.Itoa(s.Release), paintState(st, serviceState(now, s)), "", "", "",
		named.Replace(serviceReason(now, s)), "", "", output.Ports(s.Ports),
	}
}

// serviceState says why a service has no replicas.
func serviceState(now time.Time, s *api.ServiceView) string {
	switch {
	case s.Removing:
		return "removing"
	case s.Backoff.Until.After(now):
		return "backing-off"
	case s.Mode == holdfast.Job:
		return "idle"
	case s.Desired == 0 && s.Mode == "": // a worker without quorum has no specs
		return "unknown"
	case s.Desired == 0:
		return "scaled-to-0"
	case s.Finished >= s.Desired:
		return "completed"
	case s.Rollout.Phase == holdfast.Halted:
		return "failed"
	}
	return "waiting"
}

func serviceReason(now time.Time, s *api.ServiceView) string {
	if s.Backoff.Until.After(now) {
		return fmt.Sprintf("retry in %s: %s", output.Duration(s.Backoff.Until.Sub(now)), s.Backoff.Reason)
	}
	return cmp.Or(s.Backoff.Reason, s.Rollout.Reason)
}

func paintState(st output.Style, state string) string {
	switch holdfast.State(state) {
	case holdfast.Running:
		return st.Green(state)
	case holdfast.Failed, "backing-off":
		return st.Red(state)
	case holdfast.Stopped, "idle", "scaled-to-0":
		return st.Dim(state)
	}
	return st.Yellow(state)
}

func ready(st output.Style, r api.ReplicaView) string {
	if r.Status.Ready {
		return st.Green("yes")
	}
	return "no"
}

// placedAs returns the placement reason of a replica that should be running, if there was a choice
// of nodes.
func placedAs(r api.ReplicaView) string {
	if r.Desired == holdfast.Stop || r.Status.State.Ended() {
		return ""
	}
	return r.Placed
}

// Lag returns how far the standby on node is behind, or "" if the primary does not know.
func Lag(s *api.ServiceView, node string) string {
	if i := slices.IndexFunc(s.Replicas, IsPrimary); i >= 0 {
		if lag, ok := s.Replicas[i].Status.Database.Lag[node]; ok {
			return output.Size(lag)
		}
	}
	return ""
}

// roleOf describes a ready member of a database for ps. It is "" for other replicas.
func roleOf(s *api.ServiceView, r api.ReplicaView) string {
	if r.Status.Database == nil || !r.Status.Ready {
		return ""
	}
	if lag := Lag(s, r.Node); lag != "" {
		return fmt.Sprintf("%s, lag %s", r.Status.Database.State, lag)
	}
	return string(r.Status.Database.State)
}
