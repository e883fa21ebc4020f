package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Problems lists damaged and missing volumes, and the node's services that run without a user
// namespace.
func Problems(snap *store.Snapshot, node string, local *volume.Store) []api.Problem {
	return slices.Concat(damagedVolumes(local), missingVolumes(snap), exposed(snap, node))
}

// IgnoredSettings lists the settings of a worker's agent that differ from those that it joined with, and need an admin. configured is
// the node as its agent describes it.
func IgnoredSettings(snap *store.Snapshot, configured holdfast.Node) (all []api.Problem) {
	n := snap.PermittedNode(configured)
	add := func(what, advice string) {
		all = append(all, api.Problem{What: "a worker cannot " + what, Advice: advice, Served: true})
	}
	rejoin := fmt.Sprintf("drain it, run holdfast node rm %s on a member, and join again", n.Name)
	if n.Name != configured.Name {
		add(fmt.Sprintf("rename itself: node %s keeps its name instead of %s", n.Name, configured.Name), "start the agent with --node "+n.Name+", or "+rejoin)
	}
	if n.Arch != configured.Arch {
		add(fmt.Sprintf("change its architecture: node %s is still recorded as %s", n.Name, n.Arch), rejoin)
	}
	var changes []string
	for _, key := range slices.Concat(slices.Collect(maps.Keys(n.Labels)), slices.Collect(maps.Keys(configured.Labels))) {
		if _, set := snap.NodeStatus(n.ID).Labels[key]; !set && n.Labels[key] != configured.Labels[key] {
			changes = append(changes, key+"="+configured.Labels[key])
		}
	}
	if slices.Sort(changes); len(changes) > 0 {
		add("change its own labels: the change to --label on node "+n.Name+" is ignored",
			fmt.Sprintf("run holdfast node label %s %s on a member", n.Name, strings.Join(slices.Compact(changes), " ")))
	}
	most := n.Members
	for _, other := range snap.Nodes.All("") {
		most = max(most, other.Members)
	}
	if most > 0 && configured.Members > most {
		add(fmt.Sprintf("raise the number of members: --members %d on node %s is ignored", configured.Members, n.Name), "set it on a member's agent")
	}
	return all
}

func damagedVolumes(local *volume.Store) (all []api.Problem) {
	volumes, err := local.List()
	if err != nil {
		return []api.Problem{{What: err.Error(), Advice: "check the disk for errors"}}
	}
	for _, v := range volumes {
		if v.Damage != "" {
			all = append(all, api.Problem{
				What:   fmt.Sprintf("volume %s is damaged: %s", v.Name, v.Damage),
				Advice: fmt.Sprintf("copy what you need from %s, then run holdfast volume rm %s", v.Path, v.Name),
			})
		}
	}
	return all
}

// missingVolumes lists the volumes that their nodes report as missing.
func missingVolumes(snap *store.Snapshot) (all []api.Problem) {
	for _, h := range snap.VolumeBindings.All("") {
		if h.Missing {
			all = append(all, api.Problem{
				What:   fmt.Sprintf("volume %s is missing on node %s", h.Volume, snap.NodeName(h.Node)),
				Advice: h.Remedy(),
			})
		}
	}
	return all
}

// exposed lists the node's services that run without a user namespace although they did not ask to.
func exposed(snap *store.Snapshot, node string) (all []api.Problem) {
	for _, e := range snap.Events.All("") {
		st, ok := snap.Statuses.Get(e.Replica)
		if e.Type != holdfast.ReplicaExposed || e.Node != node || !ok || st.State.Ended() {
			continue
		}
		p := api.Problem{App: e.App, Service: e.Service, What: e.Message, Advice: "if this is intended, set userns_mode: host in its Compose file"}
		if !slices.Contains(all, p) {
			all = append(all, p)
		}
	}
	return all
}

// TakenPorts lists the `mode: host` ports that other programs on the node have.
func TakenPorts(snap *store.Snapshot, nodeNetwork *network.Network) (all []api.Problem) {
	taken := nodeNetwork.Taken()
	if len(taken) == 0 {
		return nil
	}
	for _, s := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(s)
		if !ok {
			continue
		}
		for _, h := range taken {
			if slices.ContainsFunc(rel.Spec.Ports, func(p holdfast.Port) bool {
				first, last := p.Span()
				return p.Mode == "host" && first <= h.Port && h.Port <= last && p.Protocol == h.Protocol
			}) {
				port := fmt.Sprint(h.Port)
				all = append(all, api.Problem{
					App: s.App, Service: s.Name, What: fmt.Sprintf("published port is not open: %s/%s is taken", port, h.Protocol),
					Advice: gatewayproc.PublishedPortAdvice(h.Protocol, port),
				})
			}
		}
	}
	return all
}
