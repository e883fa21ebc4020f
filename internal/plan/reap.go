package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// History retention limits.
const (
	keptReplicas = 3 // ended replicas per slot
	keptRuns     = 10
	keptReleases = 10
	keptEvents   = 2000
	eventSlack   = 200 // allows trimming in batches
	keptAudit    = 10_000
	auditSlack   = 500
	auditAge     = 180 * 24 * time.Hour
	maxTrimmed   = 5000 // per transaction, so that a flooded log can still be trimmed
)

// reap garbage-collects records that are no longer needed.
func (p *planner) reap() {
	p.reapServices("")
	p.reapStrays(p.strayReports())
	p.reapFiles()
	p.reapApps("")
	p.reapEvents()
	p.reapAudit()
	p.reapFixedBindings()
	p.reapOccupancies()
	p.reapVolumes()
	p.reapDatabases()
	p.reapNodes()
}

// keptNodes is how long a removed node's record is retained. The members need it to find the node's
// etcd membership.
const keptNodes = 10 * time.Minute

// reapNodes deletes the records of removed nodes that have no volume bindings. Their principals
// remain, so that they are still rejected.
func (p *planner) reapNodes() {
	homes := make(map[string]bool)
	for _, h := range p.snap.VolumeBindings.All("") {
		homes[h.Node] = true
	}
	var old []any
	for id := range p.snap.Nodes.All("") {
		_, removed := p.removal(id)
		if st := p.nodeStatus(id); removed && st.Dead() && p.now.Sub(st.Since) > keptNodes && !homes[id] {
			old = append(old, &holdfast.Node{ID: id}, &holdfast.NodeStatus{Node: id}, &holdfast.LivenessReport{Node: id}, &holdfast.NodeHealth{Node: id})
		}
	}
	p.deleteRecords(old, "node records", "they were removed")
}

// reapChanged is reap restricted to apps and to the replicas that changed.
func (p *planner) reapChanged(apps []string, c changes) {
	for _, app := range apps {
		p.reapServices(app + "/")
	}
	var strays []any
	for _, id := range slices.Sorted(maps.Keys(c.replicas)) {
		if st, ok := p.snap.Statuses.Get(id); ok && p.isGone(id) {
			strays = append(strays, st)
		}
	}
	p.reapStrays(strays)
	if c.files {
		p.reapFiles()
	}
	for _, app := range apps {
		p.reapApps(app)
	}
	p.reapEvents()
	p.reapAudit()
	p.reapFixedBindings()
	p.reapOccupancies()
}

// reapServices deletes old replicas and releases of the services whose keys start with prefix.
func (p *planner) reapServices(prefix string) {
	for key, s := range p.snap.Services.All(prefix) {
		if app, ok := p.snap.Apps.Get(s.App); !ok || app.Removing || s.Removing {
			continue
		}
		p.reapReplicas(p.replicas[key])
		p.reapReleases(s, p.replicas[key])
	}
}

// reapReplicas keeps the newest ended replicas of each slot, or of a job.
func (p *planner) reapReplicas(all []*replica) {
	kept := make(map[int]int)
	for i := len(all) - 1; i >= 0; i-- {
		r := all[i]
		if !r.ended() {
			continue
		}
		job := p.isJob(r)
		if r.Desired == holdfast.Run && !job {
			continue
		}
		slot, limit := r.Slot, keptReplicas
		if job {
			slot, limit = 0, keptRuns
		}
		if kept[slot]++; kept[slot] > limit {
			p.add(Action{
				App: r.App, Service: r.Service, Replica: r.ID, Text: "delete the record of replica " + r.ID, Reason: "it stopped long ago",
				Quiet: true, deletes: p.records(r),
			})
		}
	}
}

func (p *planner) isJob(r *replica) bool {
	rel, ok := p.snap.ReleaseOfReplica(r.Replica)
	return ok && rel.Spec.Mode == holdfast.Job
}

// reapReleases keeps the newest releases and those in use.
func (p *planner) reapReleases(s *holdfast.Service, replicas []*replica) {
	needed := map[int]bool{s.Release: true, s.Stable: true, s.Rollout.From: true, s.Rollout.To: true}
	if current := p.release(s, s.Release); current != nil {
		needed[current.Previous] = true
	}
	for _, r := range replicas {
		needed[r.Release] = true
	}
	var numbers []int
	for _, rel := range p.snap.Releases.All(store.ServiceKey(s.App, s.Name) + "/") {
		numbers = append(numbers, rel.Number)
	}
	for _, n := range numbers[:max(0, len(numbers)-keptReleases)] {
		if !needed[n] {
			p.add(Action{
				App: s.App, Service: s.Name, Release: n, Text: fmt.Sprintf("delete release %d of service %s", n, s.Name),
				Reason: fmt.Sprintf("more than %d newer ones", keptReleases), Quiet: true,
				deletes: []any{&holdfast.Release{App: s.App, Service: s.Name, Number: n}},
			})
		}
	}
}

func (p *planner) isGone(replica string) bool {
	_, there := p.snap.Replicas.Get(replica)
	return !there
}

// strayReports returns the statuses of deleted replicas.
func (p *planner) strayReports() (strays []any) {
	reported := 0
	for _, r := range p.all {
		if r.reported {
			reported++
		}
	}
	if reported == p.snap.Statuses.Len() {
		return nil
	}
	for id, st := range p.snap.Statuses.All("") {
		if p.isGone(id) {
			strays = append(strays, st)
		}
	}
	return strays
}

// reapStrays deletes the replicas of deleted services, and the statuses and drain confirmations of
// deleted replicas.
func (p *planner) reapStrays(reports []any) {
	var strays []any
	for key, all := range p.replicas {
		if _, ok := p.snap.Services.Get(key); !ok {
			for _, r := range all {
				strays = append(strays, &holdfast.Replica{ID: r.ID})
			}
		}
	}
	slices.SortFunc(strays, func(a, b any) int { return strings.Compare(a.(*holdfast.Replica).ID, b.(*holdfast.Replica).ID) })
	strays = append(strays, reports...)
	for _, d := range p.snap.Drains.All("") {
		if p.isGone(d.Replica) {
			strays = append(strays, d)
		}
	}
	p.deleteRecords(strays, "records", "their replicas are gone")
}

// deleteRecords deletes records that belong to no app.
func (p *planner) deleteRecords(old []any, what, why string) {
	if len(old) > 0 {
		p.unsettled = true
		p.add(Action{Text: fmt.Sprintf("delete %d %s", len(old), what), Reason: why, Quiet: true, deletes: old})
	}
}

// reapFiles deletes file contents that no release uses.
func (p *planner) reapFiles() {
	if p.snap.Files.Len() == 0 {
		return
	}
	type content struct{ app, name, digest string }
	needed := make(map[content]bool)
	for _, rel := range p.snap.Releases.All("") {
		for _, f := range rel.Spec.Files {
			needed[content{rel.App, f.Name, f.Digest}] = true
		}
		for _, f := range rel.Spec.RouteFiles() {
			needed[content{rel.App, f.Name, f.Digest}] = true
		}
	}
	for _, f := range p.snap.Files.All("") {
		if !needed[content{f.App, f.Name, f.Digest}] {
			p.unsettled = true
			p.add(Action{
				App: f.App, Text: "delete the content of file " + f.Name, Reason: "no release mounts it", Quiet: true,
				deletes: []any{&holdfast.File{App: f.App, Name: f.Name, Digest: f.Digest}},
				depends: []any{&holdfast.App{Name: f.App}},
			})
		}
	}
}

// reapApps deletes the apps whose names start with prefix, that are being removed and have no
// services left.
func (p *planner) reapApps(prefix string) {
	for _, app := range p.snap.Apps.All(prefix) {
		if !app.Removing || hasAny(p.snap.Services.All(app.Name+"/")) {
			continue
		}
		p.add(Action{
			App: app.Name, Text: "remove app " + app.Name, Reason: "all its services are gone",
			deletes: []any{&holdfast.App{Name: app.Name}}, event: holdfast.AppRemoved,
		})
	}
}

func (p *planner) reapEvents() {
	if old := trimLog(p.snap.Events, keptEvents, eventSlack, func(*holdfast.Event) bool { return false }); len(old) > 0 {
		p.add(Action{Text: fmt.Sprintf("delete %d events", len(old)), Reason: "there are newer ones", Quiet: true, deletes: old})
	}
}

// reapAudit trims the audit log by count and by age.
func (p *planner) reapAudit() {
	if old := trimLog(p.snap.Audit, keptAudit, auditSlack, func(e *holdfast.AuditEntry) bool { return p.now.Sub(e.Time) > auditAge }); len(old) > 0 {
		p.add(Action{Text: fmt.Sprintf("delete %d audit log entries", len(old)), Reason: "there are newer ones", Quiet: true, deletes: old})
	}
}

// trimLog returns the entries to delete from a log, oldest first. The members together keep kept entries, and each worker a quarter of
// that, so that no worker can displace the entries of others. A worker's entries also go when members' entries of their age do.
func trimLog[T any](log store.Table[T], kept, slack int, expired func(*T) bool) (old []any) {
	excess := map[string]int{"": log.Len()} // by worker
	if log.Len() > kept/4+slack {
		for id := range log.All("") {
			if worker := store.WorkerOf(id); worker != "" {
				excess[worker]++
				excess[""]--
			}
		}
	}
	for worker := range excess {
		limit := kept / 4
		if worker == "" {
			limit = kept
		}
		if excess[worker] -= limit; excess[worker] <= slack {
			delete(excess, worker)
		}
	}
	for id, e := range log.All("") {
		worker, due := store.WorkerOf(id), expired(e)
		if len(old) == maxTrimmed || len(excess) == 0 && !due {
			break
		}
		if due || excess[worker] > 0 || excess[""] > 0 {
			old = append(old, e)
			if excess[worker]--; excess[worker] <= 0 {
				delete(excess, worker)
			}
		}
	}
	return old
}

func hasAny[T any](all func(func(string, *T) bool)) bool {
	for range all {
		return true
	}
	return false
}
