package plan

import (
	"fmt"
	"slices"

	"github.com/docker/go-units"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// replication checks the deployment against the replicated volumes, and reports changes to their settings. kept are the services
// that stay as they are.
func (dp *deployer) replication(kept []holdfast.Spec) error {
	// The client knew neither those services nor the images' volumes.
	whole := holdfast.Deployment{Volumes: dp.d.Volumes, Services: slices.Concat(dp.d.Services, kept)}
	if err := validate.First(&whole, validate.ReplicatedVolumes); err != nil {
		return err
	}
	for _, key := range sortedKeys(dp.d.Volumes) {
		v, was := dp.d.Volumes[key], dp.old.Volumes[key].Replication
		if why := dp.replicationConflict(v, whole.Services); why != "" {
			return holdfast.Errorf(holdfast.ErrConflict, "volume %s: %s %s", key, v.Name, why)
		}
		if rv := dp.snap.ReplicatedVolume(v.Name); rv != nil && dp.old.Volumes[key].Name == "" { // it has outlived its app
			was = &rv.Replication
		}
		switch r := v.Replication; {
		case r != nil && (was == nil || *was != *r):
			dp.add(Action{
				App: dp.d.Name, Note: true, Text: "replicate volume " + v.Name,
				Reason: fmt.Sprintf("%d replicas, size %s, durability %s", r.Replicas, units.BytesSize(float64(r.Size)), r.Durability),
			})
		case r == nil && was != nil:
			dp.add(Action{App: dp.d.Name, Note: true, Text: "stop replicating volume " + v.Name, Reason: "changed in the file"})
		}
	}
	return nil
}

// replicationConflict completes a sentence about v that says why it cannot be deployed, or returns "".
func (dp *deployer) replicationConflict(v holdfast.Volume, services []holdfast.Spec) string {
	const foreign = "is a replicated volume of app %s, which other apps cannot use: deploy that app with replicas: 1 on it first, or use another name"
	for _, a := range dp.snap.Apps.All("") {
		for _, theirs := range a.Volumes {
			switch {
			case a.Name == dp.d.Name || theirs.Name != v.Name:
			case theirs.Replication != nil:
				return fmt.Sprintf(foreign, a.Name)
			case v.Replication != nil:
				return "cannot be replicated while app " + a.Name + " uses it: remove it from that app, or set replicas: 1"
			}
		}
	}
	onEachNode := func(s holdfast.Spec) bool {
		return (s.Database != nil || s.Mode == holdfast.Global) && slices.Contains(s.LocalData(dp.d.Volumes).Volumes, v.Name)
	}
	switch rv := dp.snap.ReplicatedVolume(v.Name); {
	case rv != nil && rv.App != dp.d.Name:
		return fmt.Sprintf(foreign, rv.App)
	case rv != nil && (v.External || len(v.DriverOpts) > 0 || slices.ContainsFunc(services, onEachNode)):
		return "is still replicated, so it cannot be external, have driver_opts, or serve a database or a global service: " +
			"first deploy only replicas: 1, and wait until holdfast volume ls shows no copies"
	case v.Replication == nil:
	case rv != nil && v.Replication.Size < rv.Replication.Size:
		return fmt.Sprintf("cannot shrink: set size to at least %dm", (rv.Replication.Size+units.MiB-1)/units.MiB)
	case dp.snap.DatabaseIn(v.Name) != nil:
		return "still holds a replicated database: first deploy its service without x-holdfast.database, and with replicas: 1 on the volume"
	case rv == nil && !dp.snap.OnKubernetes() && dp.mixedVersions():
		return "cannot be replicated while nodes run different versions: finish holdfast cluster upgrade first"
	}
	return ""
}

// mixedVersions reports whether the live nodes run more than one version.
func (dp *deployer) mixedVersions() bool {
	versions := map[string]bool{}
	for id, n := range dp.snap.Nodes.All("") {
		if !dp.snap.NodeStatus(id).Dead() && !dp.snap.Removed(id) {
			versions[n.Version] = true
		}
	}
	return len(versions) > 1
}
