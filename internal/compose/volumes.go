package compose

import (
	"maps"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/validate"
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
	where := keyPath{"volumes", key}
	return holdfast.Volume{
		Name: v.Name, Driver: v.Driver, DriverOpts: nonEmpty(v.DriverOpts), External: bool(v.External), Labels: nonEmpty(v.Labels),
		Snapshots: l.snapshotPolicy(where, v),
	}
}

// defaultKeep is how many scheduled snapshots each node keeps.
const defaultKeep = 7

// snapshotPolicy reads a volume's x-holdfast.snapshots.
func (l *loading) snapshotPolicy(where keyPath, v types.VolumeConfig) *holdfast.SnapshotPolicy {
	section, ok := v.Extensions["x-holdfast"]
	if !ok {
		return nil
	}
	e := &entry{loading: l, at: where}
	r := e.read(at("x-holdfast"), section)
	defer r.done()
	section, ok = r.get("snapshots")
	if !ok {
		return nil
	}
	s := e.read(r.at("snapshots"), section)
	p := &holdfast.SnapshotPolicy{Every: s.duration("every", 0, false), Cron: s.text("cron"), Timezone: s.text("timezone"), Keep: defaultKeep}
	if n, ok := s.number("keep", 1, validate.MaxSnapshots); ok {
		p.Keep = n
	}
	p.Copies, _ = s.number("copies", 0, validate.MaxCopies)
	p.Upload = s.flag("upload")
	p.MaxPause = s.duration("max_pause", 0, false)
	if _, ok := s.get("failover"); ok {
		e.bad(s.at("failover"), "was removed: set x-holdfast: {replicas: 3} on the volume, which fails over without losing data")
	}
	s.done()
	return p
}
