package compose

import (
	"cmp"
	"maps"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// volumes returns the volumes that entries mount.
func (l *loading) volumes(all []*entry) map[string]holdfast.Volume {
	used := map[string]bool{}
	for _, e := range all {
		for _, m := range e.spec.Mounts {
			if m.Type == "volume" {
				used[m.Source] = true
			}
		}
	}
	out := map[string]holdfast.Volume{}
	for _, key := range sortedKeys(l.project.Volumes) {
		if own, ok := l.expanded[key]; ok {
			maps.Copy(out, own)
			continue
		}
		if !used[key] {
			mounts := func(v types.ServiceVolumeConfig) bool { return v.Type == "volume" && v.Source == key }
			if !l.anyDisabled(func(s types.ServiceConfig) bool { return slices.ContainsFunc(s.Volumes, mounts) }) {
				l.note(keyPath{"volumes", key}, "", "no service mounts it, so it is not created")
			}
			continue
		}
		v := l.volumeOf(key, l.project.Volumes[key])
		validate.Volume(l.rulesAt(keyPath{"volumes", key}), v)
		out[key] = v
	}
	return out
}

func (l *loading) volumeOf(key string, v types.VolumeConfig) holdfast.Volume {
	r := l.readExtension(keyPath{"volumes", key}, v.Extensions)
	defer r.done()
	out := holdfast.Volume{
		Name: v.Name, Driver: v.Driver, DriverOpts: nonEmpty(v.DriverOpts), External: bool(v.External), Labels: nonEmpty(v.Labels),
		Snapshots: r.snapshotPolicy(),
	}
	inherited := l.replication
	if out.External || len(v.DriverOpts) > 0 || l.onEachNode(key) {
		inherited.Replicas = 1
	}
	if own := r.replication(inherited); own.Replicas > 1 {
		out.Replication = &own
	}
	return out
}

// readExtension returns a reader of the x-holdfast at where, which is empty if there is none.
func (l *loading) readExtension(where keyPath, extensions types.Extensions) *reader {
	section, ok := extensions["x-holdfast"]
	if !ok {
		section = map[string]any{}
	}
	return (&entry{loading: l, at: where}).read(at("x-holdfast"), section)
}

// defaultReplication reads the top-level x-holdfast.volumes.
func (l *loading) defaultReplication() holdfast.Replication {
	out := holdfast.Replication{Replicas: 1, Size: holdfast.DefaultVolumeSize, Durability: holdfast.DurabilityRequired}
	r := l.readExtension(nil, l.project.Extensions)
	for _, key := range sortedKeys(r.m) {
		if key != "volumes" {
			r.e.bad(r.at(key), "is not allowed at the top level, where x-holdfast has only the key volumes")
			continue
		}
		o := r.e.read(r.at(key), r.m[key])
		if out = o.replication(out); out.Replicas > 1 {
			validate.Replication(r.e.rules(o.where...), out)
		}
		o.done()
	}
	return out
}

// replication returns base with the keys of r applied. One replica means no replication.
func (r *reader) replication(base holdfast.Replication) holdfast.Replication {
	base.Replicas = r.numberOr("replicas", 1, holdfast.MaxVolumeReplicas, base.Replicas)
	base.Size = r.size("size", base.Size)
	base.Durability = cmp.Or(holdfast.DatabaseDurability(r.text("durability")), base.Durability)
	for _, key := range []string{"size", "durability"} {
		if _, set := r.m[key]; set && base.Replicas == 1 {
			r.e.bad(r.at(key), "applies only to a replicated volume: set replicas: 3, or remove it")
		}
	}
	return base
}

// onEachNode reports whether a database or a global service mounts a volume. Inactive services count, so that deploying a part of
// the app converts no volume.
func (l *loading) onEachNode(key string) bool {
	for _, s := range l.project.AllServices() {
		x, _ := s.Extensions["x-holdfast"].(map[string]any)
		if (x["database"] != nil || s.Deploy != nil && s.Deploy.Mode == "global") &&
			slices.ContainsFunc(s.Volumes, func(v types.ServiceVolumeConfig) bool { return v.Type == "volume" && v.Source == key }) {
			return true
		}
	}
	return false
}

// defaultKeep is how many scheduled snapshots each node keeps.
const defaultKeep = 7

// snapshotPolicy reads a volume's x-holdfast.snapshots.
func (r *reader) snapshotPolicy() *holdfast.SnapshotPolicy {
	s := r.section("snapshots")
	if s == nil {
		return nil
	}
	p := &holdfast.SnapshotPolicy{Every: s.duration("every", 0, false), Cron: s.text("cron"), Timezone: s.text("timezone")}
	p.Keep = s.numberOr("keep", 1, validate.MaxSnapshots, defaultKeep)
	p.Copies, _ = s.number("copies", 0, validate.MaxCopies)
	p.Upload = s.flag("upload")
	p.MaxPause = s.duration("max_pause", 0, false)
	if _, ok := s.get("failover"); ok {
		r.e.bad(s.at("failover"), "was removed: set x-holdfast: {replicas: 3} on the volume, which fails over without losing data")
	}
	s.done()
	return p
}
