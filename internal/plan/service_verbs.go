package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Down returns the actions that remove an app. Its services stop in reverse dependency order. It
// returns no actions if the app is already being removed, and ErrNotFound if it does not exist.
func Down(snap *store.Snapshot, app string) ([]Action, error) {
	a, ok := snap.Apps.Get(app)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "app %s does not exist", app)
	}
	if a.Removing {
		return nil, nil
	}
	for _, other := range snap.Apps.All("") {
		for key, n := range other.Networks {
			if other.Name == app || !n.External || other.Removing {
				continue
			}
			for _, own := range a.Networks {
				if own.Name == n.Name && !own.External {
					return nil, holdfast.Errorf(holdfast.ErrConflict, "app %s uses network %s of %s as its %s: take it down first", other.Name, n.Name, app, key)
				}
			}
		}
	}
	going := *a
	going.Removing = true
	actions := []Action{{App: app, Text: "take app " + app + " down", Reason: "requested", puts: []any{&going}, event: holdfast.AppRemoved}}
	for _, s := range snap.Services.All(app + "/") {
		gone := *s
		gone.Removing, gone.Backoff, gone.Grace = true, holdfast.Backoff{}, nil
		actions = append(actions, serviceAction(&gone, "", "app "+app+" is taken down", "remove service %s", s.Name))
	}
	return actions, nil
}

// Remove returns the actions that remove a service but keep its volumes. It returns ErrNotFound if
// the service does not exist.
func Remove(snap *store.Snapshot, app, service string) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	for _, other := range snap.Services.All(app + "/") {
		if rel, ok := snap.ReleaseOf(other); ok && !other.Removing && slices.Contains(dependencies(&rel.Spec), service) {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "remove %s: service %s depends on it: remove that first", service, other.Name)
		}
	}
	if guests := snap.Guests(app, service); len(guests) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "remove %s: service %s uses its keyspace: remove that first", service, guests[0])
	}
	gone := *s
	gone.Removing, gone.Backoff, gone.Grace = true, holdfast.Backoff{}, nil
	return []Action{serviceAction(&gone, holdfast.ServiceRemoved, "requested", "remove service %s", service)}, nil
}

// Scale returns the actions that set the replica counts of an app's services, by name. It returns
// ErrInvalid if a count is negative or a service is not replicated.
func Scale(snap *store.Snapshot, app string, counts map[string]int) ([]Action, error) {
	var actions []Action
	for _, name := range sortedKeys(counts) {
		n := counts[name]
		s, rel, err := find(snap, app, name)
		if err != nil {
			return nil, err
		}
		fixed := slices.ContainsFunc(rel.Spec.Networks, func(at holdfast.Attachment) bool { return at.IPv4.IsValid() })
		ports := rel.Spec.PortSlots()
		was, byLoad := s.DesiredReplicas(&rel.Spec), rel.Spec.Scale != nil && s.Scale == nil
		switch {
		case n < 0:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s to %d: must not be negative", name, n)
		case rel.Spec.Mode != holdfast.Replicated:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s: its mode is %s, only replicated services have a number of replicas", name, rel.Spec.Mode)
		case rel.Spec.Fleet != nil:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s: a fleet grows with its allocations: change buffer, min or max in x-holdfast.fleet, and run holdfast up", name)
		case fixed && n > 1:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s to %d: it has a fixed address, which is for one replica only", name, n)
		case rel.Spec.Database != nil && n > holdfast.MaxDatabaseReplicas:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s to %d: a replicated database has at most %d replicas", name, n, holdfast.MaxDatabaseReplicas)
		case n > volumeSlots(snap, app, &rel.Spec):
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s to %d: each replica needs its own volume: raise deploy.replicas in the Compose file, and run holdfast up", name, n)
		case ports > 0 && n > ports:
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "scale %s to %d: each replica needs its own port, and its range has %d: widen it in the Compose file", name, n, ports)
		case ports > 0 && n > 1 && snap.OnKubernetes():
			return nil, holdfast.Errorf(holdfast.ErrUnsupported, "scale %s to %d: on Kubernetes, replicas cannot each have a port: publish one port instead of a range", name, n)
		case was == n && !byLoad:
			continue
		}
		scaled := *s
		scaled.Scale, scaled.Stopped = &n, false
		scaled.Auto.Spare = nil // stale
		a := serviceAction(&scaled, holdfast.ServiceScaled, "requested", "scale service %s from %d to %d", name, was, n)
		if was == n {
			a.Text = fmt.Sprintf("hold service %s at %d, with autoscaling suspended", name, n)
		}
		actions = append(actions, a)
	}
	return actions, nil
}

// Autoscale returns the actions that apply the autoscaler's decision to. It returns none if the
// count is unchanged, was set manually, or the release is not autoscaled.
func Autoscale(snap *store.Snapshot, app, service string, to holdfast.AutoscaleStatus) ([]Action, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	was := s.DesiredReplicas(&rel.Spec)
	scaled := *s
	scaled.Auto = to
	if scaled.DesiredReplicas(&rel.Spec) == was {
		return nil, nil
	}
	if to.Replicas > was {
		scaled.Auto.Spare = nil
	}
	return []Action{serviceAction(&scaled, holdfast.ServiceScaled, to.Reason, "scale service %s from %d to %d", service, was, to.Replicas)}, nil
}

// CapacityShortage returns an action that reports a lack of capacity for replicas that the
// autoscaler wants.
func CapacityShortage(app, service string, missing int, why string) Action {
	return Action{
		App: app, Service: service, Reason: why, Text: fmt.Sprintf("no capacity for %d more replicas of service %s", missing, service),
		event: holdfast.ServiceShort,
	}
}

// Unmeasured returns an action that reports an unavailable autoscaling metric.
func Unmeasured(app, service, why string) Action {
	return Action{
		App: app, Service: service, Reason: why, Text: "the load of service " + service + " is unknown: not scaling down",
		event: holdfast.ServiceUnmeasured,
	}
}

// ScaleByLoad returns the actions that clear a manual replica count and resume autoscaling.
func ScaleByLoad(snap *store.Snapshot, app, service string) ([]Action, error) {
	s, rel, err := find(snap, app, service)
	switch {
	case err != nil:
		return nil, err
	case rel.Spec.Scale == nil:
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "autoscale %s: its Compose file has no x-holdfast.scale", service)
	case s.Scale == nil:
		return nil, nil
	}
	freed := *s
	freed.Scale = nil
	return []Action{serviceAction(&freed, holdfast.ServiceScaled, "requested", "autoscale service %s between %d and %d", service, rel.Spec.Scale.Min, rel.Spec.Scale.Max)}, nil
}

// Rollback returns the actions that return a service to release, and marks the release that it
// leaves as rolled back. Release 0 selects the previous one: the stable release if another is
// rolling out or has failed, else the current release's predecessor, but never one that was rolled
// back, or that repeats such a release and has not run. A note names each secret and config whose content changes. It returns ErrNotFound if there
// is no such release.
func Rollback(snap *store.Snapshot, app, service string, release int, now time.Time) ([]Action, error) {
	s, current, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if release == 0 {
		if release = releaseBefore(snap, s, current); release == 0 {
			return nil, holdfast.Errorf(holdfast.ErrNotFound, "roll %s back: there is no release before %d", service, s.Release)
		}
	}
	target, ok := snap.Releases.Get(store.ReleaseKey(app, service, release))
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "roll %s back: there is no release %d", service, release)
	}
	if s.Release == release {
		return nil, nil
	}
	if db := snap.DatabaseOf(app, service); db != nil && target.Spec.Database == nil && whyReplicated(db, app) != "" {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "roll %s back: release %d is not replicated, and the database has no primary now: see holdfast db status", service, release)
	}
	back := *s
	startRollout(&back, release, now, fmt.Sprintf("rollback to release %d requested", release))
	a := serviceAction(&back, holdfast.RolloutStarted, "requested", "roll service %s back from release %d to %d", service, s.Release, release)
	if left := *current; release < left.Number {
		left.Outcome = holdfast.RolledBack
		a.puts = append(a.puts, &left)
	}
	return append([]Action{a}, revertedFiles(current, target)...), nil
}

func releaseBefore(snap *store.Snapshot, s *holdfast.Service, current *holdfast.Release) int {
	if s.Stable != 0 && s.Stable != s.Release && !rejected(snap, s, s.Stable) && !untried(snap, s, s.Stable) {
		return s.Stable
	}
	for {
		previous, ok := snap.Releases.Get(store.ReleaseKey(s.App, s.Name, cmp.Or(current.Previous, current.Number-1)))
		if !ok {
			return 0
		}
		if current = previous; current.Outcome == holdfast.Done {
			return current.Number
		}
	}
}

// rejected reports whether a release of s was rolled back.
func rejected(snap *store.Snapshot, s *holdfast.Service, release int) bool {
	rel, ok := snap.Releases.Get(store.ReleaseKey(s.App, s.Name, release))
	return ok && rel.Outcome == holdfast.RolledBack
}

// repeatsRejected reports whether a release with the spec of rel was rolled back.
func repeatsRejected(snap *store.Snapshot, rel *holdfast.Release) bool {
	for _, other := range snap.Releases.All(store.ServiceKey(rel.App, rel.Service) + "/") {
		if other.Digest == rel.Digest && other.Outcome == holdfast.RolledBack {
			return true
		}
	}
	return false
}

// untried reports whether a release of s repeats one that was rolled back, and no replica has shown that it works now.
func untried(snap *store.Snapshot, s *holdfast.Service, release int) bool {
	rel, ok := snap.Releases.Get(store.ReleaseKey(s.App, s.Name, release))
	return ok && rel.Outcome != holdfast.Done && repeatsRejected(snap, rel)
}

// revertedFiles returns a note for each secret and config that has other content in release to than in from.
func revertedFiles(from, to *holdfast.Release) (notes []Action) {
	for _, f := range to.Spec.Files {
		if !slices.ContainsFunc(from.Spec.Files, func(now holdfast.FileMount) bool { return now.Name == f.Name && now.Digest != f.Digest }) {
			continue
		}
		kind := "config"
		if f.Archive {
			kind, f.Name = "mount", f.Target
		} else if f.Secret {
			kind = "secret"
		}
		notes = append(notes, Action{
			App: to.App, Service: to.Service, Note: true, Text: fmt.Sprintf("%s %s reverts to its content in release %d", kind, f.Name, to.Number),
			Reason: "to keep the current content, deploy the old version with holdfast up instead",
		})
	}
	return notes
}

// Pause returns the actions that pause a rollout. It returns ErrConflict if none is running.
func Pause(snap *store.Snapshot, app, service string) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if p := s.Rollout.Phase; p != holdfast.Rolling && p != holdfast.Monitoring && p != holdfast.RollingBack {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "pause %s: no rollout is running", service)
	}
	if s.Paused {
		return nil, nil
	}
	paused := *s
	paused.Paused = true
	return []Action{serviceAction(&paused, holdfast.RolloutPaused, "requested", "pause the rollout of release %d of service %s", s.Release, service)}, nil
}

// Resume returns the actions that resume a paused or halted rollout. It returns ErrConflict if
// there is none.
func Resume(snap *store.Snapshot, app, service string, now time.Time) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if !s.Paused && s.Rollout.Phase != holdfast.Halted {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "resume %s: its rollout is not paused", service)
	}
	on := *s
	on.Paused = false
	if on.Rollout.Phase == holdfast.Halted {
		on.Rollout.Phase, on.Rollout.Failed, on.Rollout.Reason = holdfast.Rolling, 0, ""
		on.Backoff = holdfast.Backoff{}
	}
	on.Rollout.Changed = now
	a := serviceAction(&on, holdfast.RolloutResumed, "requested", "resume the rollout of release %d of service %s", s.Release, service)
	a.puts = append(a.puts, retireFailed(snap, s, now)...)
	return []Action{a}, nil
}

// Restart returns the actions that replace all replicas of a service, by rolling out a new release
// with the same spec.
func Restart(snap *store.Snapshot, app, service string, now time.Time) ([]Action, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if rel.Spec.Mode == holdfast.Job {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "restart %s: it is a job; run it instead", service)
	}
	r := *rel
	r.Number, r.Created, r.Outcome = s.Last+1, now, ""
	r.Note = fmt.Sprintf("restart of release %d", rel.Number)
	svc := *s
	svc.Stopped = false
	newRelease(snap, &svc, &r, now)
	a := serviceAction(&svc, holdfast.ReleaseCreated, "restart requested", "create release %d of service %s, equal to %d", r.Number, service, rel.Number)
	a.puts = append(a.puts, &r)
	return []Action{a}, nil
}

// StopService returns the actions that stop all replicas of a service. It keeps its release and
// replica count for the next start.
func StopService(snap *store.Snapshot, app, service string) ([]Action, error) {
	return setStopped(snap, app, service, true, "stop service %s")
}

// StartService returns the actions that start a stopped service.
func StartService(snap *store.Snapshot, app, service string) ([]Action, error) {
	return setStopped(snap, app, service, false, "start service %s")
}

func setStopped(snap *store.Snapshot, app, service string, stopped bool, text string) ([]Action, error) {
	s, _, err := find(snap, app, service)
	if err != nil || s.Stopped == stopped {
		return nil, err
	}
	changed := *s
	changed.Stopped, changed.Backoff, changed.Grace = stopped, holdfast.Backoff{}, nil
	if stopped {
		changed.Stops++
	}
	return []Action{serviceAction(&changed, holdfast.ServiceScaled, "requested", text, service)}, nil
}

// WithGrace sets the time from stop signal to SIGKILL for the replicas that a request's actions
// stop. If grace is nil, each release's own setting applies.
func WithGrace(grace *holdfast.Duration, actions []Action) []Action {
	if grace == nil {
		return actions
	}
	for _, a := range actions {
		for _, v := range a.puts {
			if s, ok := v.(*holdfast.Service); ok {
				s.Grace = grace
			}
		}
	}
	return actions
}

// Stop returns the actions that stop one replica, gracefully or, if kill is set, immediately. The
// service replaces it. It returns ErrNotFound if the replica does not exist, and ErrConflict if it
// has ended.
func Stop(snap *store.Snapshot, id string, kill bool, now time.Time) ([]Action, error) {
	r, ok := snap.Replicas.Get(id)
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "replica %s does not exist", id)
	}
	if st, ok := snap.Statuses.Get(id); ok && st.State.Ended() {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "replica %s has already stopped", id)
	}
	if r.Desired == holdfast.Stop && (r.Kill || !kill) {
		return nil, nil
	}
	verb, why := "stop", "restart requested"
	if kill {
		verb, why = "kill", "kill requested"
	}
	stopped := *r
	stopped.Desired, stopped.Kill = holdfast.Stop, kill
	stopped.StopReason = cmp.Or(r.StopReason, why)
	if r.StopSince.IsZero() {
		stopped.StopSince = now
	}
	return []Action{{
		App: r.App, Service: r.Service, Replica: id, Release: r.Release, Reason: why,
		Text: verb + " replica " + id, puts: []any{&stopped},
	}}, nil
}

// RunJob returns the actions that run a job once.
func RunJob(snap *store.Snapshot, app, service string) ([]Action, error) {
	s, rel, err := find(snap, app, service)
	if err != nil {
		return nil, err
	}
	if rel.Spec.Mode != holdfast.Job {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "run %s: it is not a job", service)
	}
	asked := *s
	asked.Run.Requested++
	return []Action{serviceAction(&asked, "", "requested", "run job %s", service)}, nil
}

// find returns a service and its desired release.
func find(snap *store.Snapshot, app, service string) (*holdfast.Service, *holdfast.Release, error) {
	s, ok := snap.Services.Get(store.ServiceKey(app, service))
	if !ok || s.Removing {
		return nil, nil, holdfast.Errorf(holdfast.ErrNotFound, "service %s of app %s does not exist", service, app)
	}
	rel, ok := snap.Releases.Get(store.ReleaseKey(app, service, s.Release))
	if !ok {
		return nil, nil, holdfast.Errorf(holdfast.ErrNotFound, "service %s of app %s has no release", service, app)
	}
	return s, rel, nil
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
