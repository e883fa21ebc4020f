package doctor

import (
	"fmt"
	"slices"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/node/gatewayproc"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/volume"
)

// Problems lists damaged and missing volumes, and the node's services that run without a user
// namespace.
func Problems(snap *store.Snapshot, node string, local *volume.Store) []api.Problem {
	return slices.Concat(damagedVolumes(local), missingVolumes(snap), exposed(snap, node))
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
