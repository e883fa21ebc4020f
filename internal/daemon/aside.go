package daemon

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/store"
)

// aside returns what the agent set aside to go on: addresses of its own that other programs have, volumes that it cannot read, containers'
// user namespaces.
func (d *process) aside() []api.Problem {
	var all []api.Problem
	d.warnings.Range(func(_, p any) bool {
		all = append(all, p.(api.Problem))
		return true
	})
	slices.SortFunc(all, func(a, b api.Problem) int { return cmp.Compare(a.What, b.What) })
	return slices.Concat(all, d.damagedVolumes(), missingVolumes(d.state.Snapshot()), exposed(d.state.Snapshot(), d.node.ID))
}

func (d *process) damagedVolumes() (all []api.Problem) {
	volumes, err := d.volumes.List()
	if err != nil {
		return []api.Problem{{What: err.Error(), Advice: "see whether the disk is whole"}}
	}
	for _, v := range volumes {
		if v.Damage != "" {
			all = append(all, api.Problem{
				What:   fmt.Sprintf("volume %s is damaged: %s", v.Name, v.Damage),
				Advice: fmt.Sprintf("save what you need of %s, then holdfast volume rm %s", v.Path, v.Name),
			})
		}
	}
	return all
}

// missingVolumes names the volumes that their nodes report as missing.
func missingVolumes(snap *store.Snapshot) (all []api.Problem) {
	for _, h := range snap.Homes.All("") {
		if h.Missing {
			all = append(all, api.Problem{
				What:   fmt.Sprintf("volume %s is missing on node %s", h.Volume, snap.NodeName(h.Node)),
				Advice: h.Remedy(),
			})
		}
	}
	return all
}

// exposed names the services of the node whose containers have no user namespace, though they do not say so.
func exposed(snap *store.Snapshot, node string) (all []api.Problem) {
	for _, e := range snap.Events.All("") {
		st, ok := snap.Statuses.Get(e.Replica)
		if e.Type != holdfast.ReplicaExposed || e.Node != node || !ok || st.State.Ended() {
			continue
		}
		p := api.Problem{App: e.App, Service: e.Service, What: e.Message, Advice: "userns_mode: host in its Compose file says that this is meant"}
		if !slices.Contains(all, p) {
			all = append(all, p)
		}
	}
	return all
}

// takenPorts names the ports of `mode: host` that other programs of the node have.
func (d *process) takenPorts() (all []api.Problem) {
	taken := d.network.Taken()
	if len(taken) == 0 {
		return nil
	}
	snap := d.state.Snapshot()
	for _, s := range snap.Services.All("") {
		rel, ok := snap.ReleaseOf(s)
		if !ok {
			continue
		}
		for _, h := range taken {
			if slices.ContainsFunc(rel.Spec.Ports, func(p holdfast.Port) bool {
				return p.Mode == "host" && p.Published == h.Port && p.Protocol == h.Protocol
			}) {
				port := fmt.Sprint(h.Port)
				all = append(all, api.Problem{
					App: s.App, Service: s.Name, What: fmt.Sprintf("published port is not open: %s/%s is taken", port, h.Protocol),
					Advice: portHolderAdvice(h.Protocol, port, publishAnother),
				})
			}
		}
	}
	return all
}
