package plan

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Deploy returns the actions that bring the app to the state in d. It creates a release for each
// service whose spec changed, and allocates the subnets, service addresses and ports that d leaves
// open. Orphaned services are reported, or removed if d asks for that. Redeploying a permanently
// failed service unchanged retries it.
//
// Errors are of kind ErrInvalid (d is inconsistent), ErrConflict (with another app) or ErrNotFound
// (an external resource is missing).
func Deploy(snap *store.Snapshot, d holdfast.Deployment, now time.Time) ([]Action, error) {
	if err := check(snap, &d); err != nil {
		return nil, fmt.Errorf("deploy %s: %w", d.Name, err)
	}
	dp := &deployer{snap: snap, d: &d, now: now, old: &holdfast.App{}}
	if old, ok := snap.Apps.Get(d.Name); ok {
		dp.old = old
	}
	if err := dp.run(); err != nil {
		return nil, fmt.Errorf("deploy %s: %w", d.Name, err)
	}
	return WithGrace(d.Grace, dp.actions), nil
}

type deployer struct {
	snap *store.Snapshot
	d    *holdfast.Deployment
	now  time.Time
	old  *holdfast.App // as previously deployed; never nil

	app       *holdfast.App
	claims    []any // new owner records, written with the app
	vips      *addresses
	ports     portTable
	released  map[string]bool                // services with a new release in this deployment
	hostPaths map[string][]holdfast.HostPath // by service
	actions   []Action
}

func (dp *deployer) run() error {
	if err := dp.replication(dp.keepShared()); err != nil {
		return err
	}
	networks, err := dp.networks()
	if err != nil {
		return err
	}
	if err := dp.volumes(); err != nil {
		return err
	}
	if dp.claims, err = dp.claimVolumes(); err != nil {
		return err
	}
	dp.app = &holdfast.App{Name: dp.d.Name, Networks: networks, Volumes: dp.d.Volumes, Updated: dp.now}
	dp.vips = usedAddresses(dp.snap)
	dp.ports = publishedPorts(dp.snap, dp.d)
	if err := dp.locatePaths(); err != nil {
		return err
	}
	dp.released = make(map[string]bool)
	for _, spec := range inOrder(dp.d.Services) {
		if err := dp.service(spec); err != nil {
			return fmt.Errorf("service %s: %w", spec.Name, err)
		}
	}
	dp.noteSharedHosts()
	dp.noteEmulation()
	dp.noteUnsharedLocks()
	dp.keyspaces()
	dp.orphans()
	dp.files()
	dp.finish()
	return nil
}

// keepShared adds the networks and volumes of services that stay although the deployment does not name them. It returns
// those services.
func (dp *deployer) keepShared() (kept []holdfast.Spec) {
	networks, volumes := maps.Clone(dp.d.Networks), maps.Clone(dp.d.Volumes)
	if networks == nil {
		networks = make(map[string]holdfast.Network)
	}
	if volumes == nil {
		volumes = make(map[string]holdfast.Volume)
	}
	keep := func(m holdfast.Mount) {
		for _, key := range m.VolumeKeys(dp.old.Volumes) {
			if v, was := dp.old.Volumes[key]; was && volumes[key].Name == "" {
				volumes[key] = v
			}
		}
	}
	for _, s := range dp.snap.Services.All(dp.d.Name + "/") {
		rel, ok := dp.snap.ReleaseOf(s)
		if !ok || s.Removing || dp.includes(s.Name) && !dp.d.NoRecreate || dp.d.RemoveOrphans && dp.d.Orphan(s.Name) && rel.Spec.OneOff == nil {
			continue
		}
		kept = append(kept, rel.Spec)
		for _, at := range rel.Spec.Networks {
			if n, was := dp.old.Networks[at.Network]; was && networks[at.Network].Name == "" {
				networks[at.Network] = n
			}
		}
		for _, m := range rel.Spec.Mounts {
			keep(m)
		}
	}
	for _, spec := range dp.d.Services { // slots that were scaled away keep their volumes
		for _, m := range spec.Mounts {
			if first := holdfast.SlotVolume(m.Source, 1); m.PerSlot && volumes[first].Name == dp.old.Volumes[first].Name {
				keep(m)
			}
		}
	}
	dp.d.Networks, dp.d.Volumes = networks, volumes
	return kept
}

// includes reports whether the deployment has a service of this name.
func (dp *deployer) includes(service string) bool {
	return slices.ContainsFunc(dp.d.Services, func(s holdfast.Spec) bool { return s.Name == service })
}

// inOrder sorts services so that each follows its dependencies. check has already rejected cycles.
func inOrder(specs []holdfast.Spec) []*holdfast.Spec {
	byName := make(map[string]*holdfast.Spec, len(specs))
	for i := range specs {
		byName[specs[i].Name] = &specs[i]
	}
	var out []*holdfast.Spec
	done := make(map[string]bool)
	var visit func(name string)
	visit = func(name string) {
		spec := byName[name]
		if spec == nil || done[name] {
			return
		}
		done[name] = true
		for _, dep := range spec.DependsOn {
			visit(dep.Service)
		}
		out = append(out, spec)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		visit(name)
	}
	return out
}

// service plans one service.
func (dp *deployer) service(spec *holdfast.Spec) error {
	was, existed := dp.snap.Services.Get(store.ServiceKey(dp.d.Name, spec.Name))
	svc := holdfast.Service{App: dp.d.Name, Name: spec.Name}
	var current *holdfast.Release
	if existed {
		svc = *was
		current, _ = dp.snap.ReleaseOf(was)
	}
	digest := Digest(*spec)
	if dp.d.NoRecreate && current != nil && !svc.Removing {
		same := current.Spec
		scaleAs(&same, spec)
		spec, digest = &same, current.Digest // the digest predates port allocation
	}
	if err := dp.checkOrphanWriters(spec, current); err != nil {
		return err
	}
	svc.Stopped, svc.HostPaths = svc.Stopped && dp.d.NoStart, dp.hostPaths[spec.Name]
	resolved := *spec
	var err error
	if resolved.Ports, err = dp.ports.resolve(svc.App, spec, current); err != nil {
		return err
	}
	if err := checkRoutePorts(dp.snap, svc.App, &resolved); err != nil {
		return err
	}
	if err := checkAllocatedPorts(dp.snap, svc.App, &resolved); err != nil {
		return err
	}
	if err := dp.checkDatabase(&svc, spec, current); err != nil {
		return err
	}
	if svc.VIPs, err = dp.serviceAddresses(svc.VIPs, spec); err != nil {
		return err
	}
	if spec.Database != nil || svc.ReadOnlyVIPs != nil { // kept for a rollback
		if svc.ReadOnlyVIPs, err = dp.serviceAddresses(svc.ReadOnlyVIPs, spec); err != nil {
			return err
		}
	}
	why := dp.whyNewRelease(&svc, spec, current, digest)
	switch {
	case current != nil && svc.Removing:
		dp.revive(&svc)
		fallthrough
	case why != "":
		dp.release(&svc, &resolved, digest, cmp.Or(why, "was being removed"), current)
	case existed && (svc.Rollout.Phase == holdfast.Halted || svc.Backoff.Lost):
		dp.retry(&svc, spec, current)
	default:
		dp.keep(was, &svc, spec, current)
	}
	return nil
}

// whyNewRelease returns why the service needs a new release, or "".
func (dp *deployer) whyNewRelease(s *holdfast.Service, spec *holdfast.Spec, current *holdfast.Release, digest string) string {
	switch {
	case current == nil:
		return "new service"
	case current.Digest != digest:
		if what := difference(&current.Spec, spec); what != "" {
			return what + " changed"
		}
		return "changed"
	case dp.d.ForceRecreate:
		return "a new release was requested"
	case !dp.d.NoRecreate && slices.ContainsFunc(spec.Mounts, isBind) && spec.Mode != holdfast.Job && ranToCompletion(dp.snap, s):
		return "it has completed, and what it mounts may have changed"
	}
	for _, at := range spec.Networks {
		if was, now := dp.old.Networks[at.Network], dp.app.Networks[at.Network]; !sameNetwork(was, now) {
			return "network " + at.Network + " changed"
		}
	}
	for _, m := range spec.InSlot(1).Mounts {
		if was, had := dp.old.Volumes[m.Source]; m.Type == "volume" && had && was.Name != dp.app.Volumes[m.Source].Name {
			return "volume " + m.Source + " has another name"
		}
	}
	for _, dep := range spec.DependsOn {
		if dep.Restart && dp.released[dep.Service] {
			return "restarts with " + dep.Service
		}
	}
	return ""
}

func isBind(m holdfast.Mount) bool { return m.Type == "bind" }

func sameNetwork(a, b holdfast.Network) bool {
	return a.Name == b.Name && a.Internal == b.Internal && a.Subnet == b.Subnet
}

// difference returns the name of the first Spec field in which a and b differ. It ignores ports,
// because those of a have already been allocated.
func difference(a, b *holdfast.Spec) string {
	va, vb := reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem()
	for i := range va.NumField() {
		switch name := va.Type().Field(i).Tag.Get("json"); name {
		case "kindReason", "replicas", "scale,omitempty", "ports,omitempty", "imageVolumes,omitempty":
		default:
			if !reflect.DeepEqual(va.Field(i).Interface(), vb.Field(i).Interface()) {
				name, _, _ = strings.Cut(name, ",")
				return name
			}
		}
	}
	return ""
}

// release creates a release for the service, or returns to the stable release if that matches spec.
func (dp *deployer) release(s *holdfast.Service, spec *holdfast.Spec, digest, why string, current *holdfast.Release) {
	dp.released[s.Name] = true
	s.Stopped = dp.d.NoStart
	if current == nil || scalingChanged(&current.Spec, spec) {
		s.Scale = nil
	}
	if stable, ok := dp.stable(s); ok && stable.Digest == digest && s.Stable != s.Release && !dp.d.ForceRecreate {
		startRollout(s, s.Stable, dp.now, "deployed again")
		a := serviceAction(s, holdfast.RolloutStarted, why, "revert to release %d of service %s", s.Release, s.Name)
		a.puts = append(a.puts, scaledAs(stable, spec))
		dp.add(a)
		return
	}
	r := &holdfast.Release{
		App: s.App, Service: s.Name, Number: s.Last + 1, Digest: digest, Spec: *spec, Created: dp.now, Note: "deployed: " + why,
	}
	watched := cmp.Or(promoteMonitored(s, current), dp.promoteTried(s, current))
	newRelease(dp.snap, s, r, dp.now)
	startCanary(s, spec)
	dp.anonymousVolumes(s, spec, current)
	if spec.Mode == holdfast.Job {
		s.Run.LastFire = dp.now
	}
	if spec.Mode == holdfast.Job && (spec.OneOff != nil || dp.awaited(spec.Name)) {
		s.Run.Requested++
	}
	a := serviceAction(s, holdfast.ReleaseCreated, why, "create release %d of service %s (image %s)", r.Number, s.Name, spec.Image)
	a.puts = append(a.puts, r)
	if watched != nil {
		a.puts = append(a.puts, watched)
	}
	dp.add(a)
}

// promoteMonitored marks the current release stable and returns the updated record, if it is
// superseded during monitoring and no earlier release was stable. A release whose replicas all
// became ready is a better rollback target than none.
func promoteMonitored(s *holdfast.Service, current *holdfast.Release) *holdfast.Release {
	if current == nil || s.Stable != 0 || s.Rollout.Phase != holdfast.Monitoring || s.Rollout.To != current.Number {
		return nil
	}
	s.Stable = current.Number
	settled := *current
	settled.Outcome = holdfast.Done
	return &settled
}

// promoteTried returns the current release marked as done, if it became stable without replicas and has a ready one now.
func (dp *deployer) promoteTried(s *holdfast.Service, current *holdfast.Release) *holdfast.Release {
	if current == nil || s.Stable != current.Number || !untried(dp.snap, s, current.Number) ||
		!slices.ContainsFunc(replicasOf(dp.snap, s), func(r *replica) bool { return r.Release == current.Number && r.st.Ready }) {
		return nil
	}
	tried := *current
	tried.Outcome = holdfast.Done
	return &tried
}

func (dp *deployer) stable(s *holdfast.Service) (*holdfast.Release, bool) {
	return dp.snap.Releases.Get(store.ReleaseKey(s.App, s.Name, s.Stable))
}

// awaited reports whether a service of the deployment waits for job to complete.
func (dp *deployer) awaited(job string) bool {
	for _, spec := range dp.d.Services {
		for _, dep := range spec.DependsOn {
			if dep.Service == job && dep.Condition == completed {
				return true
			}
		}
	}
	return false
}

// newRelease makes r the service's desired release.
func newRelease(snap *store.Snapshot, s *holdfast.Service, r *holdfast.Release, now time.Time) {
	if rejected(snap, s, s.Stable) && s.Release < s.Stable { // a manual rollback is still under way
		s.Stable = s.Release
	}
	r.Previous = s.Stable
	if ranToCompletion(snap, s) {
		s.Stable = 0 // a rollback would run it again
	}
	s.Last = r.Number
	startRollout(s, r.Number, now, "")
}

// startRollout starts a rollout to release.
func startRollout(s *holdfast.Service, release int, now time.Time, reason string) {
	s.Release = release
	s.Rollout = holdfast.Rollout{
		From: s.Stable, To: release, Phase: holdfast.Rolling, Reason: reason, Started: now, Changed: now,
	}
	s.Backoff, s.Grace = holdfast.Backoff{}, nil
	s.Paused = false
}

// revive cancels a service's removal. It counts as a new service, but its release numbers continue.
func (dp *deployer) revive(s *holdfast.Service) {
	s.Removing, s.Stable = false, 0
}

// scalingChanged reports whether a and b differ in replica count, autoscaling policy or fleet size.
func scalingChanged(a, b *holdfast.Spec) bool {
	return a.Replicas != b.Replicas || !reflect.DeepEqual(a.Scale, b.Scale) || a.Fleet != nil && b.Fleet != nil && a.Fleet.Size != b.Fleet.Size
}

// scaleAs gives spec the replica count, autoscaling policy and fleet size of other.
func scaleAs(spec, other *holdfast.Spec) {
	spec.Replicas, spec.Scale = other.Replicas, other.Scale
	if spec.Fleet != nil && other.Fleet != nil {
		spec.Fleet = new(*spec.Fleet)
		spec.Fleet.Size = other.Fleet.Size
	}
}

// scaledAs returns a copy of r with the replica count and autoscaling policy of spec.
func scaledAs(r *holdfast.Release, spec *holdfast.Spec) *holdfast.Release {
	scaled := *r
	scaleAs(&scaled.Spec, spec)
	return &scaled
}

func (dp *deployer) retry(s *holdfast.Service, spec *holdfast.Spec, current *holdfast.Release) {
	scaled := spec.Mode == holdfast.Replicated && scalingChanged(spec, &current.Spec)
	if scaled {
		s.Scale = nil
	}
	startRollout(s, current.Number, dp.now, "")
	a := serviceAction(s, holdfast.RolloutStarted, "deployed again", "retry release %d of service %s", s.Release, s.Name)
	if a.puts = append(a.puts, retireFailed(dp.snap, s, dp.now)...); scaled {
		a.puts = append(a.puts, scaledAs(current, spec))
	}
	dp.add(a)
}

// replicasOf returns the service's replicas whose desired state is Run, with their statuses.
func replicasOf(snap *store.Snapshot, s *holdfast.Service) []*replica {
	var out []*replica
	for id, r := range snap.Replicas.All(s.App + "-" + s.Name + "-") {
		if r.App != s.App || r.Service != s.Name || r.Desired != holdfast.Run {
			continue
		}
		seen := &replica{Replica: r, st: &notReported}
		if st, ok := snap.Statuses.Get(id); ok {
			seen.st = st
		}
		out = append(out, seen)
	}
	return out
}

// ranToCompletion reports whether all replicas of the service's stable release have completed and
// will not be restarted.
func ranToCompletion(snap *store.Snapshot, s *holdfast.Service) bool {
	rel, ok := snap.Releases.Get(store.ReleaseKey(s.App, s.Name, s.Stable))
	all := replicasOf(snap, s)
	if !ok || rel.Spec.Restart.Condition == "any" || len(all) == 0 {
		return false
	}
	for _, r := range all {
		if r.Release != s.Stable || r.st.State != holdfast.Stopped {
			return false
		}
	}
	return true
}

// retireFailed returns the service's failed replicas with their desired state set to Stop, so that
// they are replaced.
func retireFailed(snap *store.Snapshot, s *holdfast.Service, now time.Time) []any {
	var out []any
	for _, r := range replicasOf(snap, s) {
		if r.st.State == holdfast.Failed {
			ended := *r.Replica
			ended.Desired, ended.StopReason, ended.StopSince = holdfast.Stop, "retried", now
			out = append(out, &ended)
		}
	}
	return out
}

// keep keeps the service's current release, and applies the replica count or autoscaling policy
// from the Compose file.
func (dp *deployer) keep(was, s *holdfast.Service, spec *holdfast.Spec, current *holdfast.Release) {
	if spec.Mode == holdfast.Replicated && scalingChanged(spec, &current.Spec) {
		s.Scale = nil
		text := fmt.Sprintf("scale service %s from %d to %d", s.Name, was.DesiredReplicas(&current.Spec), s.DesiredReplicas(spec))
		if spec.Scale != nil {
			text = fmt.Sprintf("autoscale service %s between %d and %d", s.Name, spec.Scale.Min, spec.Scale.Max)
		}
		if f := spec.Fleet; f != nil {
			text = fmt.Sprintf("keep between %d and %d servers in fleet %s, with a buffer of %d", f.Size.Min, f.Size.Max, s.Name, f.Size.Buffer)
		}
		a := serviceAction(s, holdfast.ServiceScaled, "changed in the file", "%s", text)
		a.puts = append(a.puts, scaledAs(current, spec))
		dp.add(a)
		return
	}
	if was.Stopped && !s.Stopped {
		dp.add(serviceAction(s, holdfast.ServiceScaled, "deployed again", "start service %s", s.Name))
		return
	}
	if !maps.Equal(was.VIPs, s.VIPs) {
		dp.add(serviceAction(s, "", "networks changed", "assign addresses to service %s", s.Name))
	}
	if !reflect.DeepEqual(was.HostPaths, s.HostPaths) {
		dp.add(serviceAction(s, "", "other nodes have its bind mount sources", "change where service %s may run", s.Name))
	}
}

// orphans reports or removes the services that are no longer in the Compose file.
func (dp *deployer) orphans() {
	for _, was := range dp.snap.Services.All(dp.d.Name + "/") {
		if rel, ok := dp.snap.ReleaseOf(was); ok && rel.Spec.OneOff != nil {
			continue // never in a Compose file
		}
		if was.Removing || !dp.d.Orphan(was.Name) {
			continue
		}
		if !dp.d.RemoveOrphans {
			dp.add(Action{
				App: was.App, Service: was.Name, Note: true, Text: fmt.Sprintf("keep service %s", was.Name),
				Reason: "it is no longer in the Compose file; remove it with --remove-orphans",
			})
			continue
		}
		s := *was
		s.Removing, s.Grace = true, nil
		dp.add(serviceAction(&s, holdfast.ServiceRemoved, "it is no longer in the Compose file", "remove service %s", s.Name))
	}
}

// files stores secret and config contents that are not stored yet.
func (dp *deployer) files() {
	for i := range dp.d.Files {
		f := &dp.d.Files[i]
		f.App = dp.d.Name
		if _, there := dp.snap.File(f.App, f.Name, f.Digest); there {
			continue
		}
		dp.add(Action{App: f.App, Text: "store file " + f.Name, Reason: "new content", Quiet: true, puts: []any{f}})
	}
}

// finish writes the app record if anything changed.
func (dp *deployer) finish() {
	same := dp.old.Name != "" && !dp.old.Removing && sameMap(dp.old.Networks, dp.app.Networks) &&
		sameMap(dp.old.Volumes, dp.app.Volumes)
	if same && !Changes(dp.actions) {
		return
	}
	text, reason := "deploy app "+dp.app.Name, ""
	if dp.old.Name == "" {
		reason = "new app"
	}
	a := Action{App: dp.app.Name, Text: text, Reason: reason, puts: append([]any{dp.app}, dp.claims...), event: holdfast.AppDeployed, allocates: true}
	dp.actions = append([]Action{a}, dp.actions...)
}

func (dp *deployer) add(a Action) { dp.actions = append(dp.actions, a) }
