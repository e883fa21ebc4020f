package alert

import (
	"cmp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	seeVolumes  = "see `holdfast volume ls`"
	raiseSize   = "raise its x-holdfast.size, and run `holdfast up`"
	fullPercent = 80
)

func (f *finder) volumeFailover(rv *holdfast.ReplicatedVolume) {
	a := holdfast.Alert{App: rv.App, Volume: rv.Volume, Since: rv.FailedOver}
	switch {
	case rv.Removed || !f.within(failoverLasts, rv.FailedOver):
	case rv.Open:
		f.add(a, VolumeFailover, warning, seeVolumes, "volume %s failed over; its primary is on node %s", rv.Volume, f.snap.NodeName(rv.Primary))
	default:
		f.add(a, VolumeFailover, warning, seeVolumes, "volume %s is failing over: %s", rv.Volume, rv.Reason)
	}
}

// OfVolume returns the alerts about the present state of a replicated volume. They are critical if its services cannot write.
func OfVolume(snap *store.Snapshot, rv *holdfast.ReplicatedVolume) []holdfast.Alert {
	if rv.Removed {
		return nil
	}
	f, a := finder{snap: snap}, holdfast.Alert{App: rv.App, Volume: rv.Volume}
	mount := snap.CopyOn(rv, rv.Primary).Mount
	if snap.IsReplicated(rv.Volume) { // until then, its services use a local directory
		f.protection(a, rv, mount)
	} else if why := ConversionFailure(snap, rv.Volume); why != "" {
		f.add(a, VolumeUnprotected, warning, "if it lacks space, "+moreRoom(mount), "volume %s is not replicated, because its conversion has failed: %s", rv.Volume, why)
	}
	if mount.Size > 0 && mount.Used*100 > mount.Size*fullPercent {
		f.add(a, VolumeNearlyFull, warning, moreRoom(mount), "volume %s is %d%% full", rv.Volume, mount.Used*100/mount.Size)
	} else if mount.InodePercent > fullPercent {
		f.add(a, VolumeNearlyFull, warning, raiseSize, "volume %s has used %d%% of its inodes", rv.Volume, mount.InodePercent)
	}
	for _, m := range rv.Members {
		c := snap.CopyOn(rv, m.Node)
		if c.State == holdfast.MemberFailed {
			c.Warning = cmp.Or(c.Detail, "it has failed")
		}
		if why := cmp.Or(c.Mount.Error, c.Warning); why != "" && f.alive(m.Node) {
			a.Node = snap.NodeName(m.Node)
			f.add(a, VolumeDegraded, warning, "check that node's disk, and run `holdfast node doctor` there", "the copy of volume %s on node %s has a problem: %s", rv.Volume, a.Node, why)
		}
	}
	return f.found
}

func moreRoom(mount holdfast.VolumeMount) string {
	if mount.Limited {
		return "free disk space on the nodes of its copies, which limits its size"
	}
	return raiseSize
}

// ConversionFailure returns why the last attempt to convert a local volume has failed, or "".
func ConversionFailure(snap *store.Snapshot, volume string) string {
	last := new(holdfast.Move)
	for _, m := range snap.Moves.All("") {
		if m.Kind == holdfast.MoveToReplicated && slices.Contains(m.Volumes, volume) && m.Ended.After(last.Ended) {
			last = m
		}
	}
	if last.Phase != holdfast.MoveFailed {
		return ""
	}
	return last.Reason
}

func (f *finder) alive(node string) bool {
	return !f.snap.NodeStatus(node).Dead() && !f.snap.Removed(node)
}

// protection adds at most one alert: the gravest about the volume as a whole.
func (f *finder) protection(a holdfast.Alert, rv *holdfast.ReplicatedVolume, mount holdfast.VolumeMount) {
	var remedies []string
	for _, r := range rv.Remedies {
		remedies = append(remedies, r.When+": `"+r.Command+"`")
	}
	copies, possible := 0, 0
	for id := range f.snap.Nodes.All("") {
		member, state := rv.Member(id) != nil, f.snap.CopyOn(rv, id).State
		if member || f.alive(id) && !f.snap.NodeStatus(id).Drained {
			possible++
		}
		if member && f.alive(id) && (id == rv.Primary || state == holdfast.MemberStandby) {
			copies++
		}
	}
	switch advice := cmp.Or(strings.Join(remedies, "; "), seeVolumes); {
	case !rv.Open:
		f.add(a, VolumeDown, critical, advice, "volume %s has no primary: %s", rv.Volume, rv.Reason)
	case !rv.Alone.IsZero():
		a.Since = rv.Alone
		f.add(a, VolumeDown, critical, advice, "writes to volume %s wait, because it has no standby", rv.Volume)
	case !mount.Mounted && mount.Error != "":
		f.add(a, VolumeDown, critical, advice, "volume %s is not mounted: %s", rv.Volume, mount.Error)
	case !rv.Protected && possible > 1:
		f.add(a, VolumeUnprotected, warning, advice, "volume %s stores writes on one node only, and cannot fail over", rv.Volume)
	case rv.Risk != "":
		f.add(a, VolumeUnprotected, warning, advice, "volume %s cannot fail over: %s", rv.Volume, rv.Risk)
	case copies < min(possible, rv.Replication.Replicas):
		f.add(a, VolumeDegraded, warning, advice, "only %d of the %d copies of volume %s are current", copies, rv.Replication.Replicas, rv.Volume)
	}
}
