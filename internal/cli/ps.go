package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/sys/suggest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// psFlags say which replicas ps lists, and how.
type psFlags struct {
	all, quiet, services bool
	status               []string
	filter               string
	format               format
}

func (a *app) psCommand() *cobra.Command {
	var f psFlags
	cmd := &cobra.Command{
		Use:   "ps [SERVICE...]",
		Short: "List replicas and their status",
		Example: "  holdfast ps              replicas of this directory's app, or of all apps\n" +
			"  holdfast ps -a web       replicas of web, including exited ones",
		Args:              args(0, -1),
		ValidArgsFunction: a.completeServices,
		RunE:              func(cmd *cobra.Command, services []string) error { return a.ps(cmd.Context(), f, services) },
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.all, "all", "a", false, "include replicas that have exited")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only replica IDs")
	fl.BoolVar(&f.services, "services", false, "print only the names of services with matching replicas")
	fl.StringArrayVar(&f.status, "status", nil, "filter by status: created, running, exited or unknown; repeat for several")
	fl.StringVar(&f.filter, "filter", "", "status=STATUS: same as --status")
	f.format.register(cmd)
	noopFlags(cmd, "orphans", "no-trunc")
	return cmd
}

func (a *app) ps(ctx context.Context, f psFlags, services []string) error {
	if err := f.check(); err != nil {
		return err
	}
	views, err := a.views(ctx)
	if err != nil {
		return err
	}
	if views, err = onlyServices(views, services); err != nil {
		return err
	}
	if len(f.status) > 0 {
		f.all = true
		onlyStatus(views, f.status)
	}
	switch {
	case a.json:
		return a.printJSON(views)
	case f.quiet, f.services, f.format.custom():
		return a.printReplicas(f, views)
	}
	if err := psTable(a.outStyle(), a.Now(), a.nodeNames(ctx), views, f.all).write(a.Stdout); err != nil {
		return err
	}
	for _, line := range psNotes(a.Now(), views) {
		a.printf("%s\n", line)
	}
	return nil
}

// printReplicas prints replicas for scripts.
func (a *app) printReplicas(f psFlags, views []api.AppView) error {
	var rows []containerRow
	for _, v := range views {
		for i := range v.Services {
			s, before := &v.Services[i], len(rows)
			for _, r := range s.Replicas {
				if f.all || !r.Status.State.Ended() {
					rows = append(rows, a.containerRow(s, r))
				}
			}
			if f.services && len(rows) > before {
				a.printf("%s\n", s.Name)
			}
		}
	}
	switch {
	case f.services:
		return nil
	case !f.quiet:
		return printRows(a, f.format, false, rows)
	}
	for _, r := range rows {
		a.printf("%s\n", r.ID)
	}
	return nil
}

// problemNotes describes the problems that make services unreachable or, if served is set, that
// soon may. Each problem is listed once, with all affected services.
func problemNotes(services []api.ServiceView, served bool) []string {
	var order []api.Problem
	names := map[api.Problem][]string{}
	for _, s := range services {
		for _, p := range s.Problems {
			p.App, p.Service = "", ""
			if len(names[p]) == 0 && p.Served == served {
				order = append(order, p)
			}
			names[p] = append(names[p], s.Name)
		}
	}
	var out []string
	for _, p := range order {
		line := strings.Join(names[p], ", ") + ": " + p.What
		if p.Advice != "" {
			line += "\n  " + p.Advice
		}
		out = append(out, line)
	}
	return out
}

// psNotes describes the services and rollouts that need attention.
func psNotes(now time.Time, views []api.AppView) []string {
	var out []string
	for _, v := range views {
		out = append(append(out, problemNotes(v.Services, false)...), problemNotes(v.Services, true)...)
		out = append(out, drainNotes(now, v.Services)...)
		for _, s := range v.Services {
			if missingReplicas(&s) > 0 {
				out = append(out, fmt.Sprintf("%s: %d of %d replicas are not placed (holdfast plan --why %s)", s.Name, missingReplicas(&s), s.Desired, s.Name))
			}
			switch {
			case s.Paused:
				out = append(out, fmt.Sprintf("%s: the rollout of release %d is paused (holdfast resume %s)", s.Name, s.Rollout.To, s.Name))
			case s.Rollout.Canary != nil && s.Rollout.Phase == holdfast.Rolling:
				out = append(out, fmt.Sprintf("%s: release %d serves as a canary (holdfast promote %s, or rollback)", s.Name, s.Rollout.To, s.Name))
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

// views returns the selected app, or all apps.
func (a *app) views(ctx context.Context) ([]api.AppView, error) {
	name, err := a.maybeAppName(ctx)
	if err != nil {
		return nil, err
	}
	if name == "" {
		return a.apps(ctx)
	}
	v, err := a.api().App(ctx, name)
	return []api.AppView{v}, err
}

// onlyServices keeps only the named services. An unknown name is an error.
func onlyServices(views []api.AppView, names []string) ([]api.AppView, error) {
	if len(names) == 0 {
		return views, nil
	}
	var known []string
	wanted := map[string]bool{}
	for _, n := range names {
		wanted[n] = true
	}
	for i := range views {
		var keep []api.ServiceView
		for _, s := range views[i].Services {
			known = append(known, s.Name)
			if wanted[s.Name] {
				keep = append(keep, s)
			}
		}
		views[i].Services = keep
	}
	for _, n := range names {
		if err := checkName("service", n, known); err != nil {
			return nil, err
		}
	}
	return views, nil
}

// checkName returns an error with a suggestion if name is not in known. The suggestion may also
// come from others.
func checkName(noun, name string, known []string, others ...string) error {
	for _, k := range known {
		if k == name {
			return nil
		}
	}
	text := fmt.Sprintf("no %s %q", noun, name)
	if near := suggest.Nearest(name, append(others, known...)); near != "" {
		text += ": did you mean " + near + "?"
	} else if len(known) > 0 {
		text += ": available: " + strings.Join(known, ", ")
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "%s", text)
}

// psTable lists replicas, and services that have none. With several apps the app is a column.
func psTable(st style, now time.Time, named *strings.Replacer, views []api.AppView, all bool) *table {
	head := []string{"SERVICE", "SLOT", "REPLICA", "RELEASE", "STATE", "READY", "RESTARTS", "AGE", "REASON", "NODE", "VM", "PORTS"}
	if len(views) > 1 {
		head = append([]string{"APP"}, head...)
	}
	t := newTable(head...)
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
				t.row(cells...)
			}
		}
	}
	return t.omitEmpty("VM")
}

func psRows(st style, now time.Time, named *strings.Replacer, s *api.ServiceView, all bool) [][]string {
	var rows [][]string
	for _, r := range s.Replicas {
		if !all && r.Status.State.Ended() {
			continue
		}
		rows = append(rows, []string{
			s.Name, strconv.Itoa(r.Slot), r.ID, strconv.Itoa(r.Release), paintState(st, stateOf(r)), ready(st, r), strconv.Itoa(r.Restarts),
			since(now, r.Created), cmp.Or(reasonOf(r), roleOf(s, r), clientsOf(r), placedAs(r)), nodeOf(r, named),
			cmp.Or(string(r.Accelerator), r.Isolation), portsOf(r.Ports),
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
func psLacking(st style, now time.Time, named *strings.Replacer, s *api.ServiceView) []string {
	missing := ""
	if n := missingReplicas(s); n > 0 && n < s.Desired {
		missing = fmt.Sprintf("(%d more)", n)
	}
	return []string{
		s.Name, "", missing, strconv.Itoa(s.Release), paintState(st, serviceState(now, s)), "", "", "",
		named.Replace(serviceReason(now, s)), "", "", portsOf(s.Ports),
	}
}

// stateOf returns a replica's state as one word. It is "waiting" until the node has seen the
// replica.
func stateOf(r api.ReplicaView) string {
	if r.Status.State == "" {
		return "waiting"
	}
	return string(r.Status.State)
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
		return fmt.Sprintf("retry in %s: %s", age(s.Backoff.Until.Sub(now)), s.Backoff.Reason)
	}
	return cmp.Or(s.Backoff.Reason, s.Rollout.Reason)
}

func paintState(st style, state string) string {
	switch holdfast.State(state) {
	case holdfast.Running:
		return st.green(state)
	case holdfast.Failed, "backing-off":
		return st.red(state)
	case holdfast.Stopped, "idle", "scaled-to-0":
		return st.dim(state)
	}
	return st.yellow(state)
}

func ready(st style, r api.ReplicaView) string {
	if r.Status.Ready {
		return st.green("yes")
	}
	return "no"
}

// reasonOf returns the reason for a replica's state: the one its node reported, or the stop reason.
func reasonOf(r api.ReplicaView) string {
	switch {
	case r.WaitsForClients():
		return "waiting for " + clientsOf(r)
	case r.Status.Reason == stateOf(r): // a database member's reason begins with its own state
		return ""
	case r.Status.Reason != "":
		return strings.TrimPrefix(r.Status.Reason, stateOf(r)+": ")
	case r.InFlight > 0:
		return plural(r.InFlight, "request") + " in flight"
	case r.Desired == holdfast.Stop:
		return r.StopReason
	case r.Status.State == holdfast.Failed:
		return fmt.Sprintf("exit code %d", r.Status.ExitCode)
	case r.Allocation != nil:
		return "allocated, " + plural(r.Clients, "client")
	}
	return ""
}

func clientsOf(r api.ReplicaView) string {
	if r.Clients == 0 {
		return ""
	}
	return plural(r.Clients, "client")
}

// drainNotes describes, for each service, the clients and matches that its outgoing replicas wait for.
func drainNotes(now time.Time, services []api.ServiceView) (notes []string) {
	for _, s := range services {
		replicas, clients, until := 0, 0, now
		for _, r := range s.Replicas {
			if !r.WaitsForClients() {
				continue
			}
			replicas, clients = replicas+1, clients+r.Clients
			if r.DrainUntil.After(until) {
				until = r.DrainUntil
			}
		}
		if replicas > 0 {
			notes = append(notes, fmt.Sprintf("%[1]s: waiting up to %[2]s for %[3]s to leave %[4]s (holdfast disconnect %[1]s ends the wait)",
				s.Name, age(until.Sub(now)), plural(clients, "client"), plural(replicas, "replica")))
		}
	}
	return append(notes, fleetNotes(services)...)
}

// placedAs returns the placement reason of a replica that should be running, if there was a choice
// of nodes.
func placedAs(r api.ReplicaView) string {
	if r.Desired == holdfast.Stop || r.Status.State.Ended() {
		return ""
	}
	return r.Placed
}

// portsOf lists published ports: "8080->80/tcp".
func portsOf(ports []holdfast.Port) string {
	var out []string
	for _, p := range ports {
		published := publishedText(p)
		if p.HostIP != "" {
			published = net.JoinHostPort(p.HostIP, published)
		}
		out = append(out, fmt.Sprintf("%s->%d/%s", published, p.Target, p.Protocol))
	}
	return strings.Join(out, ", ")
}

// publishedText returns p's published port, or its range if each replica has one.
func publishedText(p holdfast.Port) string {
	if p.PerReplica {
		return fmt.Sprintf("%d-%d", p.First, p.Last)
	}
	return strconv.Itoa(int(p.Published))
}

// nodeOf returns the name of a replica's machine, or "" if its pod has none yet.
func nodeOf(r api.ReplicaView, names *strings.Replacer) string {
	if holdfast.IsVirtual(r.Node) {
		return r.Status.Pod.Node
	}
	return names.Replace(r.Node)
}
