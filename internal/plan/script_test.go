package plan_test

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var rewrite = flag.Bool("rewrite", false, "write what the scripts in testdata print into them")

// TestScripts runs the scripts in testdata. Lines that start with "> " are commands and lines with
// "#" are comments. The lines below a command are its expected output.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			got := run(t, string(text))
			switch {
			case got == string(text):
			case *rewrite:
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			default:
				t.Errorf("the script prints something else (-rewrite takes it over):\n%s", got)
			}
		})
	}
}

func run(t *testing.T, script string) string {
	s := &scripted{world: newWorld(t), specs: map[string]holdfast.Spec{}, paths: map[string]holdfast.PathState{}}
	var out strings.Builder
	for _, line := range strings.Split(strings.TrimRight(script, "\n"), "\n") {
		command, ok := strings.CutPrefix(line, "> ")
		switch {
		case ok:
			fmt.Fprintln(&out, line)
			out.WriteString(s.do(command))
		case strings.HasPrefix(line, "#"), line == "":
			fmt.Fprintln(&out, line)
		}
	}
	return out.String()
}

type scripted struct {
	*world
	specs map[string]holdfast.Spec
	order []string
	paths map[string]holdfast.PathState // by node and path
}

// do runs one command and returns what it prints.
func (s *scripted) do(command string) string {
	words := strings.Fields(command)
	args := words[1:]
	switch words[0] {
	case "node": // id [drained] [vm=accelerator] [label=value …]
		n, standing := scriptNode(args)
		s.put(n, standing)
		return ""
	case "members": // node …: makes them members
		for _, id := range args {
			st := *s.snap().NodeStatus(id)
			st.Role = holdfast.RoleMember
			s.put(&st)
		}
		return ""
	case "degrade": // node [severe|minor]: without a kind, it has recovered
		st := *s.snap().NodeStatus(args[0])
		if st.Degraded = (holdfast.Degradation{}); len(args) > 1 {
			st.Degraded = holdfast.Degradation{Reason: "its disk has a " + args[1] + " fault", Severe: args[1] == "severe"}
		}
		s.put(&st)
		return ""
	case "confirm": // all nodes confirm their current epoch
		s.confirm()
		return ""
	case "hear": // node[,node] suspect|dead|back|well: the other members' reports on it
		s.hear(args[0], args[1])
		return ""
	case "service": // name [setting=value …]: changes what the next deploy sends
		s.set(args[0], args[1:])
		return ""
	case "path": // path present|empty|missing node …
		for _, node := range args[2:] {
			s.paths[node+args[0]] = holdfast.PathState(args[1])
		}
	case "reset": // service: forgets its settings
		s.specs[args[0]] = spec(args[0])
	case "unservice":
		delete(s.specs, args[0])
		s.order = slices.DeleteFunc(s.order, func(name string) bool { return name == args[0] })
		return ""
	case "deploy": // [orphans] [force] [norecreate] [nostart] [renew] [at=node] [grace=5s]
		return s.request(s.sendDeploy(args))
	case "down":
		return s.request(plan.Down(s.snap(), "shop"))
	case "scale":
		n, _ := strconv.Atoi(args[1])
		return s.request(plan.Scale(s.snap(), "shop", map[string]int{args[0]: n}))
	case "rollback": // service [release]
		n, _ := strconv.Atoi(strings.Join(args[1:], ""))
		return s.request(plan.Rollback(s.snap(), "shop", args[0], n, s.now))
	case "pause":
		return s.request(plan.Pause(s.snap(), "shop", args[0]))
	case "promote":
		return s.request(plan.Promote(s.snap(), "shop", args[0], s.now))
	case "resume":
		return s.request(plan.Resume(s.snap(), "shop", args[0], s.now))
	case "restart": // service [grace]
		return s.within(args[1:])(plan.Restart(s.snap(), "shop", args[0], s.now))
	case "run":
		return s.request(plan.RunJob(s.snap(), "shop", args[0]))
	case "stop": // service [grace]
		return s.within(args[1:])(plan.StopService(s.snap(), "shop", args[0]))
	case "start":
		return s.request(plan.StartService(s.snap(), "shop", args[0]))
	case "rm":
		return s.request(plan.Remove(s.snap(), "shop", args[0]))
	case "kill": // service slot
		return s.request(plan.Stop(s.snap(), s.at(args).ID, true, s.now))
	case "backup": // volume from node …: the nodes keep a snapshot of now
		for _, node := range args[1:] {
			s.put(&holdfast.Backup{Volume: args[0], From: args[1], Node: node, Snapshot: "s" + node, Taken: s.now})
		}
	case "missing": // volume[/node]: its node reports that
		was, ok := s.snap().VolumeBindings.Get(args[0])
		if !ok {
			s.t.Fatalf("volume %s has no home", args[0])
		}
		h := *was
		h.Missing = true
		s.put(&h)
	case "clients": // service slot number: at the gateway of its node
		r, o := s.at(args), &holdfast.Occupancy{Clients: map[string]int{}}
		if was, ok := s.snap().Occupancies.Get(r.Node); ok {
			maps.Copy(o.Clients, was.Clients)
		}
		if o.Clients[r.ID], _ = strconv.Atoi(args[2]); o.Clients[r.ID] == 0 {
			delete(o.Clients, r.ID)
		}
		o.Node = r.Node
		s.put(o)
	case "disconnect":
		return s.request(plan.Disconnect(s.snap(), "shop", args[0], s.now))
	case "allocate": // id [counter=amount | label=value]
		var r holdfast.AllocationRequest
		for _, arg := range args[1:] {
			key, value, _ := strings.Cut(arg, "=")
			if n, err := strconv.ParseInt(value, 10, 64); err == nil {
				r.Counter, r.Amount = key, n
			} else {
				r.Labels = map[string]string{key: value}
			}
		}
		return s.request(plan.Allocate(s.snap(), "shop", args[0], r, s.now))
	case "allocations":
		var out strings.Builder
		for _, a := range s.snap().Allocations.All("") {
			fmt.Fprintf(&out, "%s: %s, slot %d, release %d, expects %d %q\n", a.ID, a.State, a.Slot, a.Release, a.Expects, a.Reason)
		}
		return out.String()
	case "game": // service slot state reuses: what it reports through the SDK
		reuses, _ := strconv.Atoi(args[3])
		s.status(s.at(args), func(st *holdfast.Status) {
			st.Game = &holdfast.GameStatus{State: holdfast.GameState(args[2]), Reuses: reuses}
		})
	case "deadlines":
		return s.deadlines()
	case "created": // the nodes report the identities of their volumes
		for _, h := range s.snap().VolumeBindings.All("") {
			seen := *h
			seen.ID = "id"
			s.put(&seen)
		}
	case "move": // volume [node]
		return s.request(plan.MoveVolume(s.snap(), args[0], strings.Join(args[1:], ""), s.now))
	case "cancel": // volume
		return s.request(plan.CancelMove(s.snap(), args[0], s.now))
	case "report": // volume copied|received|failed
		s.reportMove(*s.snap().MoveOf(args[0]), args[1])
	case "moves":
		var out strings.Builder
		for _, m := range s.snap().Moves.All("") {
			fmt.Fprintf(&out, "%v to %s: %s %q\n", m.Volumes, m.To, m.Phase, m.Reason)
		}
		return out.String()
	case "homes":
		return s.homes()
	case "recover": // volume [node|empty node]
		on := strings.Join(args[len(args)-1:], "")
		if len(args) == 1 {
			on = ""
		}
		return s.request(plan.Recover(s.snap(), args[0], on, len(args) == 3, s.now))
	case "remove": // node
		st := *s.snap().NodeStatus(args[0])
		st.Role, st.Drained = holdfast.RoleWorker, true
		s.put(&st, &holdfast.Principal{Identity: "node/" + args[0], Removed: s.now})
	case "plan":
		return s.show(s.world.plan())
	case "settle":
		return s.show(s.world.settle())
	case "converge":
		return s.converge()
	case "db": // [switchover|promote|rebuild [node]]
		return s.database(args)
	case "starting":
		s.starting(s.at(args))
	case "ready": // service slot …
		for _, slot := range args[1:] {
			s.ready(s.at([]string{args[0], slot}))
		}
	case "exit": // service slot code
		code, _ := strconv.Atoi(args[2])
		s.exit(s.at(args), code)
	case "platform": // service slot: the platform failed before the program was started
		s.status(s.at(args), func(st *holdfast.Status) {
			st.State, st.Fault, st.Reason = holdfast.Failed, holdfast.PlatformFault, "no sandbox"
		})
	case "preparing": // service slot
		s.status(s.at(args), func(st *holdfast.Status) { st.State = holdfast.Preparing })
	case "hook": // service slot: it runs a pre_start hook, or has just done so
		s.status(s.at(args), func(st *holdfast.Status) { st.State, st.Hook = holdfast.Preparing, !st.Hook })
	case "stopped": // service slot: the oldest one that is to stop
		s.stopped(args)
	case "after":
		d, err := time.ParseDuration(args[0])
		if err != nil {
			s.t.Fatal(err)
		}
		s.now = s.now.Add(d)
	case "ps":
		return s.ps()
	case "rollout":
		return s.rollout(args[0])
	case "why":
		return s.why(args[0])
	default:
		s.t.Fatalf("unknown command %q", command)
	}
	return ""
}

func (s *scripted) reportMove(m holdfast.Move, what string) {
	switch m.Report.Copied = true; what {
	case "received":
		m.Report.Snapshots = map[string]string{}
		for _, volume := range m.Volumes {
			m.Report.Snapshots[volume] = "s"
		}
	case "failed":
		m.Report.Error = "the disk is full"
	}
	s.put(&m)
}

// deadlines prints how long the clients of each replica may still stay.
func (s *scripted) deadlines() string {
	var out strings.Builder
	for id, r := range s.snap().Replicas.All("") {
		if st, ok := s.snap().Statuses.Get(id); ok && !st.State.Ended() && !r.DrainUntil.IsZero() {
			fmt.Fprintf(&out, "%s: %s, %v\n", id, r.Desired, r.DrainUntil.Sub(s.now))
		}
	}
	return out.String()
}

func (s *scripted) homes() string {
	var out strings.Builder
	for key, h := range s.snap().VolumeBindings.All("") {
		fmt.Fprintf(&out, "%s: on %s, epoch %d, missing %t\n", key, h.Node, h.Epoch, h.Missing)
	}
	return out.String()
}

func (s *scripted) at(args []string) *holdfast.Replica {
	slot, err := strconv.Atoi(args[1])
	if err != nil {
		s.t.Fatal(err)
	}
	return s.replica(args[0], slot)
}

func (s *scripted) stopped(args []string) {
	slot, _ := strconv.Atoi(args[1])
	for id, r := range s.snap().Replicas.All("") {
		st, ok := s.snap().Statuses.Get(id)
		if r.Service == args[0] && r.Slot == slot && r.Desired == holdfast.Stop && (!ok || !st.State.Ended()) {
			s.exit(r, 0)
			return
		}
	}
	s.t.Fatalf("nothing of %s stops in slot %d", args[0], slot)
}

// within is request with a grace period for the replicas that it stops.
func (s *scripted) within(grace []string) func([]plan.Action, error) string {
	return func(actions []plan.Action, err error) string {
		if len(grace) > 0 {
			actions = plan.WithGrace(s.span(grace[0]), actions)
		}
		return s.request(actions, err)
	}
}

func (s *scripted) span(text string) *holdfast.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return (*holdfast.Duration)(&d)
}

func (s *scripted) request(actions []plan.Action, err error) string {
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	s.apply(actions)
	var out strings.Builder
	for _, a := range actions {
		fmt.Fprintln(&out, a)
	}
	return out.String()
}

func (s *scripted) show(actions []plan.Action) string {
	var out strings.Builder
	for _, a := range actions {
		if !a.Quiet {
			fmt.Fprintln(&out, a)
		}
	}
	if !s.next.IsZero() {
		fmt.Fprintf(&out, "again in %v\n", s.next.Sub(s.now))
	}
	return out.String()
}

func (s *scripted) rollout(name string) string {
	svc := s.service(name)
	lost := ""
	if svc.Backoff.Lost {
		lost = ", for good"
	}
	return fmt.Sprintf("release %d, stable %d, %s from %d to %d, failed %d, reason %q; back-off %d %q%s\n", svc.Release, svc.Stable,
		svc.Rollout.Phase, svc.Rollout.From, svc.Rollout.To, svc.Rollout.Failed, svc.Rollout.Reason, svc.Backoff.Failures, svc.Backoff.Reason, lost)
}

func (s *scripted) why(service string) string {
	at, err := plan.ExplainPlacement(s.snap(), "shop", service, s.now)
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	var out strings.Builder
	fmt.Fprintf(&out, "%s %s: %q\n", service, at.Mode, at.Note)
	for _, r := range at.Slots {
		fmt.Fprintf(&out, "slot %d: %q on %q %s, placed %q, waits %q\n", r.Slot, r.Replica, r.Node, r.State, r.Placed, r.WaitReason)
		s.verdicts(&out, r.Nodes)
	}
	if len(at.Unused) > 0 {
		out.WriteString("unused\n")
		s.verdicts(&out, at.Unused)
	}
	return out.String()
}

func (s *scripted) verdicts(out *strings.Builder, all []api.NodeVerdict) {
	for _, v := range all {
		fmt.Fprintf(out, "  %s: %s\n", v.Node, v.Summary)
	}
}

func (s *scripted) sendDeploy(args []string) ([]plan.Action, error) {
	var specs []holdfast.Spec
	volumes := map[string]holdfast.Volume{}
	for _, name := range s.order {
		sp := s.specs[name]
		specs = append(specs, sp)
		for _, m := range sp.Mounts {
			for slot := 1; m.PerSlot && slot <= sp.Replicas; slot++ {
				volumes[holdfast.SlotVolume(m.Source, slot)] = holdfast.Volume{Name: fmt.Sprintf("shop_%s-%d", m.Source, slot)}
			}
			if m.Type == "volume" && !m.PerSlot {
				volumes[m.Source] = holdfast.Volume{Name: "shop_" + m.Source}
			}
		}
	}
	d := shop(specs...)
	d.Volumes, d.Paths = volumes, s.survey(specs)
	for _, arg := range args {
		d.RemoveOrphans = d.RemoveOrphans || arg == "orphans"
		d.ForceRecreate = d.ForceRecreate || arg == "force"
		d.NoRecreate = d.NoRecreate || arg == "norecreate"
		d.NoStart = d.NoStart || arg == "nostart"
		d.RenewVolumes = d.RenewVolumes || arg == "renew"
		if node, ok := strings.CutPrefix(arg, "at="); ok {
			d.Origin = node
		}
		if text, ok := strings.CutPrefix(arg, "grace="); ok {
			d.Grace = s.span(text)
		}
	}
	return plan.Deploy(s.snap(), d, s.now)
}

// survey returns the path states of the nodes that are not dead.
func (s *scripted) survey(specs []holdfast.Spec) holdfast.PathSurvey {
	survey := holdfast.PathSurvey{}
	for id := range s.snap().Nodes.All("") {
		if s.snap().NodeStatus(id).Dead() {
			continue
		}
		survey[id] = map[string]holdfast.PathState{}
		for _, sp := range specs {
			for _, m := range sp.Mounts {
				survey[id][m.Source] = cmp.Or(s.paths[id+m.Source], holdfast.PathMissing)
			}
		}
	}
	return survey
}

func (s *scripted) confirm() {
	for id, n := range s.snap().Nodes.All("") {
		next := *n
		next.Epoch = s.snap().NodeStatus(id).Epoch
		s.put(&next)
	}
}

func (s *scripted) hear(list, what string) {
	nodes, silence := strings.Split(list, ","), holdfast.Suspicion{Liveness: holdfast.Liveness(what)}
	if what == "back" {
		silence.Liveness, silence.Resumed = holdfast.Dead, true
	}
	for id, st := range s.snap().NodeStatuses.All("") {
		if st.Role != holdfast.RoleMember || slices.Contains(nodes, id) {
			continue
		}
		report := &holdfast.LivenessReport{Node: id, Suspicions: map[string]holdfast.Suspicion{}}
		for _, node := range nodes {
			if silence.Epoch = s.snap().NodeStatus(node).Epoch; what != "well" {
				report.Suspicions[node] = silence
			}
		}
		s.put(report)
	}
}

func scriptNode(args []string) (*holdfast.Node, *holdfast.NodeStatus) {
	n, standing := node(args[0]), &holdfast.NodeStatus{Node: args[0]}
	n.Labels = map[string]string{}
	for _, arg := range args[1:] {
		key, value, labelled := strings.Cut(arg, "=")
		if labelled {
			n.Labels[key] = value
		} else {
			standing.Drained = arg == "drained"
		}
	}
	n.VM = holdfast.Accelerator(n.Labels["vm"])
	return n, standing
}

// set changes a service of the next deployment.
func (s *scripted) set(name string, settings []string) {
	sp, ok := s.specs[name]
	if !ok {
		sp = spec(name)
		s.order = append(s.order, name)
	}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		n, _ := strconv.Atoi(value)
		d, _ := time.ParseDuration(value)
		switch key {
		case "image":
			sp.Image = value
		case "replicas":
			sp.Replicas = n
		case "isolation":
			sp.Isolation = value
		case "kind":
			sp.Kind = holdfast.Kind(value)
		case "mode":
			sp.Mode = holdfast.Mode(value)
		case "order":
			sp.Update.Order, sp.Rollback.Order = value, value
		case "canary":
			sp.Update.Canary = &holdfast.Canary{Percent: n}
		case "route":
			sp.Routes = append(sp.Routes, holdfast.Route{Host: value, Port: 80})
		case "parallelism":
			sp.Update.Parallelism = n
		case "delay":
			sp.Update.Delay = holdfast.Duration(d)
		case "monitor":
			sp.Update.Monitor = holdfast.Duration(d)
		case "on-failure":
			sp.Update.FailureAction = value
		case "ratio":
			sp.Update.MaxFailureRatio, _ = strconv.ParseFloat(value, 64)
		case "restart":
			sp.Restart.Condition = value
		case "attempts":
			sp.Restart.MaxAttempts = n
		case "needs": // service:condition
			service, condition, _ := strings.Cut(value, ":")
			sp.DependsOn = append(sp.DependsOn, holdfast.Dependency{Service: service, Condition: condition})
		case "once": // the service that it is a run of
			sp.OneOff = &holdfast.OneOff{Of: value, Remove: true}
		case "slotvolume":
			sp.Mounts = append(sp.Mounts, holdfast.Mount{Type: "volume", Source: value, Target: "/data", PerSlot: true})
			sp.Placement.MaxPerNode = 1
		case "volume":
			sp.Mounts = append(sp.Mounts, holdfast.Mount{Type: "volume", Source: value, Target: "/data"})
		case "bind", "ro", "shared":
			sp.Mounts = append(sp.Mounts, holdfast.Mount{Type: "bind", Source: value, Target: value, ReadOnly: key == "ro", Shared: key == "shared"})
		case "database": // major version[,durability]; "" turns replication off
			version, durability, _ := strings.Cut(value, ",")
			if sp.Database = nil; value != "" {
				sp.Database = &holdfast.DatabaseSpec{Engine: holdfast.Postgres, Version: version, Durability: holdfast.DatabaseDurability(durability)}
			}
		case "network":
			sp.NetworkMode = value
		case "cron":
			sp.Triggers = []holdfast.Trigger{{Cron: strings.ReplaceAll(value, "_", " "), Concurrency: "forbid", MissedFires: "skip"}}
		case "concurrency":
			sp.Triggers[0].Concurrency = value
		case "missed":
			sp.Triggers[0].MissedFires = value
		case "zone":
			sp.Triggers[0].Timezone = value
		case "constraint":
			sp.Placement.Constraints = append(sp.Placement.Constraints, value)
		case "binpack":
			sp.Placement.Binpack = true
		case "spread":
			sp.Placement.Spread = append(sp.Placement.Spread, value)
		case "port":
			sp.Ports = append(sp.Ports, holdfast.Port{Target: 80, Published: uint16(n), Protocol: "tcp", Mode: "ingress"})
		case "range": // first-last
			p := holdfast.Port{Target: 80, Protocol: "tcp", Mode: "ingress", PerReplica: true}
			fmt.Sscanf(value, "%d-%d", &p.First, &p.Last)
			sp.Ports = []holdfast.Port{p}
		case "drain":
			sp.Drain = s.span(value)
		case "fleet": // buffer,max
			f := *cmp.Or(sp.Fleet, &holdfast.Fleet{Capacity: 4, JoinTimeout: *s.span("1m"), IdleTimeout: *s.span("30s")})
			fmt.Sscanf(value, "%d,%d", &f.Size.Buffer, &f.Size.Max)
			sp.Fleet = &f
		case "sdk":
			sp.Fleet.SDK, sp.Fleet.IdleTimeout = value, 0
		case "sessions":
			sp.Sessions = &holdfast.Sessions{Mode: holdfast.SessionMode(value)}
		case "keyspace":
			sp.Sessions = &holdfast.Sessions{Mode: holdfast.SharedSessions, Keyspace: value}
		case "hostport":
			sp.Ports = append(sp.Ports, holdfast.Port{Target: 80, Published: uint16(n), Protocol: "tcp", Mode: "host"})
		case "cpus":
			sp.Resources.ReservedCPUs, _ = strconv.ParseFloat(value, 64)
		default:
			s.t.Fatalf("unknown setting %q", setting)
		}
	}
	s.specs[name] = sp
}
