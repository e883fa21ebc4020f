package validate

import (
	"reflect"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Replication checks the settings of a replicated volume. None may be zero.
func Replication(at At, r holdfast.Replication) {
	between(at.Key("replicas"), r.Replicas, 2, holdfast.MaxVolumeReplicas)
	if r.Size < holdfast.MinVolumeSize || r.Size > holdfast.MaxVolumeSize {
		at.Key("size").bad("must be between %dm and %dt", holdfast.MinVolumeSize>>20, holdfast.MaxVolumeSize>>40)
	}
	if r.Durability != holdfast.DurabilityRequired && r.Durability != holdfast.DurabilityPreferred {
		at.Key("durability").bad("unknown durability %q: use required or preferred", r.Durability)
	}
}

// ReplicatedVolumes checks that the services of d can follow their replicated volumes to another node.
func ReplicatedVolumes(at At, d *holdfast.Deployment) {
	keys := map[string]string{} // by name
	for _, key := range sortedKeys(d.Volumes) {
		v := d.Volumes[key]
		if other, ok := keys[v.Name]; ok && !reflect.DeepEqual(v.Replication, d.Volumes[other].Replication) {
			at.Key("volumes", key).bad("is the same volume as %s: give both the same replicas, size and durability", other)
		}
		keys[v.Name] = key
	}
	for i := range d.Services {
		if s := &d.Services[i]; s.OneOff == nil { // that never fails over
			replicatedMounts(at.Key(section(s), s.Name, "volumes"), s, d.Volumes)
		}
	}
}

func replicatedMounts(at At, s *holdfast.Spec, volumes map[string]holdfast.Volume) {
	const optOut = "set x-holdfast: {replicas: 1} on the volume"
	key := ""
	for i, m := range s.Mounts {
		switch in := at.Key(i).Item(m.Target); {
		case !slices.ContainsFunc(m.VolumeKeys(volumes), func(k string) bool { return volumes[k].Replication != nil }):
		case s.Database != nil:
			in.bad("volume %s cannot be replicated, because a database replicates its own data: %s", m.Source, optOut)
		case s.Mode == holdfast.Global:
			in.bad("volume %s cannot be replicated, because a global service has one on each node: %s", m.Source, optOut)
		case m.PerSlot:
			in.cannot("volume %s cannot be replicated, because each slot has its own: %s", m.Source, optOut)
		case key == "":
			key = m.Source
		}
	}
	if key == "" {
		return
	}
	const stays = "%s could not follow the replicated volume %s to another node: "
	replicas := volumes[key].Replication.Replicas
	for i, m := range s.Mounts {
		local := (&holdfast.Spec{Mounts: []holdfast.Mount{m}}).LocalData(volumes)
		switch in, r := at.Key(i).Item(m.Target), volumes[m.Source].Replication; {
		case len(local.Volumes) > 0 && (r == nil || r.Replicas != replicas):
			in.bad(stays+"make it a volume with x-holdfast: {replicas: %d} too", "volume "+m.Source, key, replicas)
		case len(local.Paths) > 0 && !m.ReadOnly:
			in.bad(stays+"use a named volume, mount it read-only, or set x-holdfast: {shared: true} if it is shared storage", m.Source, key)
		}
	}
	for _, target := range s.LocalData(volumes).Anonymous {
		at.Item(target).bad(stays+"mount a named volume or a tmpfs there", "the anonymous volume at "+target, key)
	}
}
