package app

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// explainPlacement prints where a service's replicas are placed and why, and the scheduler's verdict on each
// node.
func explainPlacement(ctx context.Context, cli *command.CLI, service string) error {
	app, err := cli.AppName(ctx)
	if err != nil {
		return err
	}
	at, err := cli.API().Placement(ctx, app, service)
	if err != nil {
		return err
	}
	if cli.JSON {
		return cli.PrintJSON(at)
	}
	named := cli.NodeNamer(ctx)
	cli.Printf("%s (%s)", at.Service, at.Mode)
	if at.Note != "" {
		cli.Printf(": %s", at.Note)
	}
	cli.Printf("\n")
	if len(at.Slots) > 0 {
		t := output.NewTable("SLOT", "REPLICA", "STATE", "NODE", "REASON")
		for _, s := range at.Slots {
			t.AddRow(strconv.Itoa(s.Slot), s.Replica, stateThere(s), cmp.Or(named.Replace(s.Node), "unplaced"), named.Replace(placementReason(s)))
		}
		if err := t.Write(cli.Stdout); err != nil {
			return err
		}
	}
	for _, g := range alike(at) {
		cli.Printf("\n%s, current node eligibility:\n", g.slots())
		if err := verdictTable(named, g.nodes).Write(cli.Stdout); err != nil {
			return err
		}
	}
	if len(at.Unused) > 0 {
		cli.Printf("\nnodes without a replica:\n")
		return verdictTable(named, at.Unused).Write(cli.Stdout)
	}
	return nil
}

func stateThere(s api.SlotPlacement) string {
	if s.Replica == "" {
		return ""
	}
	return cmp.Or(string(s.State), "waiting")
}

// placementReason returns a slot's placement reason, or why its replica is missing or about to move.
func placementReason(s api.SlotPlacement) string {
	switch {
	case s.Replica == "":
		return s.WaitReason
	case s.WaitReason != "":
		return "to be stopped: " + s.WaitReason
	}
	return s.Placed
}

// slotGroup is a set of slots with the same node verdicts.
type slotGroup struct {
	numbers []int
	nodes   []api.NodeVerdict
}

func (g *slotGroup) slots() string {
	var names []string
	for _, n := range g.numbers {
		names = append(names, strconv.Itoa(n))
	}
	if len(names) == 1 {
		return "slot " + names[0]
	}
	return "slots " + strings.Join(names, ", ")
}

// alike groups slots by their node verdicts. It omits the slots of a global service, because each
// has only one eligible node.
func alike(at api.PlacementReport) []*slotGroup {
	var out []*slotGroup
	known := map[string]*slotGroup{}
	for _, s := range at.Slots {
		if len(s.Nodes) == 0 || at.Mode == holdfast.Global && s.Replica != "" {
			continue
		}
		var names strings.Builder
		for _, v := range s.Nodes {
			names.WriteString(v.Node + " " + v.Summary + "\n")
		}
		key := names.String()
		g := known[key]
		if g == nil {
			g = &slotGroup{nodes: s.Nodes}
			known[key] = g
			out = append(out, g)
		}
		if n := len(g.numbers); n == 0 || g.numbers[n-1] != s.Slot {
			g.numbers = append(g.numbers, s.Slot)
		}
	}
	return out
}

func verdictTable(named *strings.Replacer, all []api.NodeVerdict) *output.Table {
	t := output.NewTable("NODE", "FITS", "REASON")
	for i, v := range all {
		switch {
		case len(v.Refused) > 0:
			t.AddRow(named.Replace(v.Node), "no", strings.Join(v.Refused, "; "))
		case i == 0:
			t.AddRow(named.Replace(v.Node), "best", v.Summary)
		default:
			t.AddRow(named.Replace(v.Node), "yes", v.Summary)
		}
	}
	return t
}
