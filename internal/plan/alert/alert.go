// Package alert decides which conditions need an operator, and which notifications a webhook is due. It is pure, like
// package plan, which it may import besides package holdfast and store.
package alert

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Names of alerts. docs/operate/monitoring.md describes each.
const (
	QuorumLost           = "QuorumLost"
	StateDisksFull       = "StateDisksFull"
	NodeDead             = "NodeDead"
	NodeDegraded         = "NodeDegraded"
	NetworkPartition     = "NetworkPartition"
	DiskNearlyFull       = "DiskNearlyFull"
	IngressFailing       = "IngressFailing"
	ServiceDown          = "ServiceDown"
	ServiceBlocked       = "ServiceBlocked"
	CrashLoop            = "CrashLoop"
	RolledBack           = "RolledBack"
	RolloutHalted        = "RolloutHalted"
	DatabaseFailover     = "DatabaseFailover"
	DatabaseDown         = "DatabaseDown"
	DatabaseUnprotected  = "DatabaseUnprotected"
	DatabaseBackupFailed = "DatabaseBackupFailed"
	VolumeFailover       = "VolumeFailover"
	VolumeDown           = "VolumeDown"
	VolumeUnprotected    = "VolumeUnprotected"
	VolumeDegraded       = "VolumeDegraded"
	VolumeNearlyFull     = "VolumeNearlyFull"
	VolumeMissing        = "VolumeMissing"
	VolumeBackupFailed   = "VolumeBackupFailed"
	ClusterBackupFailed  = "ClusterBackupFailed"
	CertificateExpiring  = "CertificateExpiring"
	WebhookFailing       = "WebhookFailing"
)

const (
	critical = holdfast.SeverityCritical
	warning  = holdfast.SeverityWarning

	// A failover or a rollback may be over within a second. Its alert lasts longer, so that no observer misses it.
	failoverLasts = time.Minute
	setbackLasts  = 10 * time.Minute // for a rollback, and a failover that lost data
	// startGrace is how long replicas may take to start before they count as missing.
	startGrace = 2 * time.Minute
	maxSummary = 300 // characters
)

// Firing returns the alerts that snap shows, critical ones first, in a stable order. No two have the same name and subject.
// It cannot detect that the state has stopped changing: see NoQuorum and DisksFull.
func Firing(snap *store.Snapshot, now time.Time) []holdfast.Alert {
	f := finder{snap: snap, now: now, found: []holdfast.Alert{}, hosts: map[string]time.Time{}}
	for id, n := range snap.Nodes.All("") {
		if !snap.Removed(id) {
			f.node(n)
		}
	}
	for _, c := range plan.Census(snap) {
		if !c.Removing && !c.Stopped {
			f.rollout(c)
			f.replicas(c)
			f.database(c)
			f.routes(c)
		}
	}
	f.volumes()
	f.monitoring()
	slices.SortStableFunc(f.found, func(a, b holdfast.Alert) int { return cmp.Compare(a.Severity, b.Severity) })
	return f.found
}

// NoQuorum returns the alert of the named node, which last had a quorum at since.
func NoQuorum(node string, since time.Time) holdfast.Alert {
	return holdfast.Alert{
		Name: QuorumLost, Severity: critical, Node: node, Since: since,
		Summary: "node " + node + " has no quorum, so it cannot deploy or replace replicas",
		Advice:  "restart the lost members or repair the network; see `holdfast cluster status`",
	}
}

// DisksFull returns the alert of a cluster whose members have had no space to write its state since that time.
func DisksFull(since time.Time) holdfast.Alert {
	return holdfast.Alert{Name: StateDisksFull, Severity: critical, Since: since, Summary: api.DisksFullText, Advice: api.DisksFullAdvice}
}

// Overdue reports whether a certificate should have been renewed: less than 14 days, and less than a sixth of its lifetime, are left.
func Overdue(from, until, now time.Time) bool {
	return until.Sub(now) < min(14*24*time.Hour, until.Sub(from)/6)
}

type finder struct {
	snap  *store.Snapshot
	now   time.Time
	found []holdfast.Alert
	hosts map[string]time.Time // the earliest expiry of each host's overdue certificates
}

// add adds an alert about the subject that a names. Summaries may quote what an app wrote, so they are cut to one printable line.
func (f *finder) add(a holdfast.Alert, name string, severity holdfast.Severity, advice, format string, args ...any) {
	summary := []rune(strings.Join(strings.FieldsFunc(fmt.Sprintf(format, args...), func(r rune) bool { return !unicode.IsPrint(r) }), " "))
	if len(summary) > maxSummary {
		summary = append(summary[:maxSummary-1], '…')
	}
	a.Name, a.Severity, a.Advice, a.Summary = name, severity, advice, strings.TrimSuffix(string(summary), ": ")
	f.found = append(f.found, a)
}

func (f *finder) within(d time.Duration, of time.Time) bool { return f.now.Sub(of) < d }

func criticalIf(urgent bool) holdfast.Severity {
	if urgent {
		return critical
	}
	return warning
}

// plainName matches the node names that are safe in an outbox and in a suggested command. A node reports its own name.
var plainName = regexp.MustCompile(`^\w[\w.-]{0,252}$`)

func (f *finder) node(n *holdfast.Node) {
	if !plainName.MatchString(n.Name) {
		n = &holdfast.Node{ID: n.ID, Name: n.ID}
	}
	st := f.snap.NodeStatus(n.ID)
	if st.IsDegraded() {
		f.add(holdfast.Alert{Node: n.Name}, NodeDegraded, criticalIf(st.Degraded.Severe && !st.Drained),
			"repair the node; it returns to service by itself", "node %s is degraded: %s", n.Name, st.Degraded.Reason)
	}
	if st.Dead() && !st.Evicted {
		f.add(holdfast.Alert{Node: n.Name, Since: st.Since}, NodeDead, criticalIf(!st.Drained),
			"start it again, or remove it with `holdfast node rm "+n.Name+"`", "node %s is dead", n.Name)
	}
	f.partition(n, st)
	h, ok := f.snap.Health.Get(n.ID)
	if !ok {
		return
	}
	a := holdfast.Alert{Node: n.Name}
	if problem := ingressProblem(h.Ingress); problem != "" && !st.Dead() {
		f.add(a, IngressFailing, warning, "see `holdfast cluster ingress`", "node %s cannot %s", n.Name, problem)
	}
	if h.DiskLow {
		f.add(a, DiskNearlyFull, warning, "enlarge it, or free space with `holdfast image prune`", "the disk of node %s is nearly full", n.Name)
	}
	if h.BackupError != "" {
		f.add(a, ClusterBackupFailed, warning, "remove the cause; the backup is retried every minute", "node %s cannot back up the cluster: %s", n.Name, h.BackupError)
	}
	if !h.Expires.IsZero() {
		f.certificate(a, "node "+n.Name, h.Expires, "the agent's log says why it is not renewed")
	}
	for host, at := range h.HostsExpire {
		if first, seen := f.hosts[host]; !st.Dead() && (!seen || at.Before(first)) {
			f.hosts[host] = at
		}
	}
}

func (f *finder) partition(n *holdfast.Node, st *holdfast.NodeStatus) {
	var names []string
	urgent := false
	for _, id := range st.Unreachable {
		if other, known := f.snap.Nodes.Get(id); known && st.CannotReach(f.snap.NodeStatus(id)) {
			names, urgent = append(names, other.Name), urgent || !st.Drained && !f.snap.NodeStatus(id).Drained
		}
	}
	if slices.Sort(names); len(names) > 0 {
		f.add(holdfast.Alert{Node: n.Name}, NetworkPartition, criticalIf(urgent), "repair the network between them, or shut one of them down; see `holdfast node doctor`",
			"node %s cannot reach containers on %s", n.Name, strings.Join(names, ", "))
	}
}

func (f *finder) certificate(a holdfast.Alert, of string, until time.Time, advice string) {
	f.add(a, CertificateExpiring, criticalIf(until.Before(f.now)), advice, "the certificate of %s is valid only until %s UTC", of, until.UTC().Format(time.DateTime))
}

func about(c *plan.ServiceCount, since time.Time) holdfast.Alert {
	return holdfast.Alert{App: c.App, Service: c.Name, Since: since}
}

// see returns the advice to run a command for a service.
func see(command string, c *plan.ServiceCount) string {
	return "see `holdfast " + command + " " + c.Name + " --app " + c.App + "`"
}

func (f *finder) rollout(c *plan.ServiceCount) {
	switch ro := c.Rollout; {
	case ro.Phase == holdfast.Halted:
		f.add(about(c, ro.Changed), RolloutHalted, warning, see("logs", c), "release %d of %s/%s is halted: %s", c.Release, c.App, c.Name, ro.Reason)
	case ro.Phase == holdfast.RollingBack, ro.Phase == holdfast.RolledBack && f.within(setbackLasts, ro.Changed):
		f.add(about(c, ro.Started), RolledBack, warning, see("history", c), "%s/%s was rolled back from release %d to %d: %s", c.App, c.Name, ro.From, ro.To, ro.Reason)
	}
}

// replicas adds at most one alert: the one that says most about why replicas are missing.
func (f *finder) replicas(c *plan.ServiceCount) {
	b, down := c.Backoff, c.Ready == 0 && c.Stable != 0
	starting := f.within(startGrace, c.Starting) || c.Rollout.Phase == holdfast.Rolling && f.within(startGrace, c.Rollout.Started)
	switch {
	case c.Desired == 0:
	case b.Lost && b.Failures > 1:
		f.add(about(c, b.Since), CrashLoop, criticalIf(down), see("logs", c), "replicas of %s/%s keep failing: %s", c.App, c.Name, b.Reason)
	case b.Lost, b.NoCapacity && c.Ready < c.Desired:
		f.add(about(c, b.Since), ServiceBlocked, criticalIf(down), see("plan --why", c), "%s/%s cannot start a replica: %s", c.App, c.Name, b.Reason)
	case down && !starting && c.Spec.Database == nil:
		f.add(about(c, b.Since), ServiceDown, critical, see("ps", c), "%s/%s has no ready replica: %s", c.App, c.Name, b.Reason)
	}
}

func (f *finder) database(c *plan.ServiceCount) {
	if c.Spec.Database == nil || c.Desired == 0 {
		return
	}
	db := f.snap.DatabaseOf(c.App, c.Name)
	if db == nil {
		return
	}
	name, advice := c.App+"/"+c.Name, see("db status", c)
	switch {
	case !f.within(failoverLasts, db.FailedOver):
	case db.Open:
		f.add(about(c, db.FailedOver), DatabaseFailover, warning, advice, "database %s failed over; its primary is on node %s", name, f.snap.MemberNodeName(db, db.Primary))
	default:
		f.add(about(c, db.FailedOver), DatabaseFailover, warning, advice, "database %s is failing over: %s", name, db.Reason)
	}
	switch {
	case c.Stable == 0:
	case !db.Open:
		f.add(about(c, time.Time{}), DatabaseDown, critical, advice, "database %s has no primary: %s", name, db.Reason)
	case !db.Alone.IsZero():
		f.add(about(c, db.Alone), DatabaseDown, critical, advice, "database %s cannot commit, because it has no standby", name)
	case !db.Protected && len(db.Members) > 1:
		f.add(about(c, time.Time{}), DatabaseUnprotected, warning, advice, "database %s stores commits on one node only, and cannot fail over", name)
	case db.Risk != "":
		f.add(about(c, time.Time{}), DatabaseUnprotected, warning, advice, "database %s cannot fail over: %s", name, db.Risk)
	}
	if st, ok := f.snap.Statuses.Get(db.Replica); ok && st.Database != nil && st.Database.Backup.Error != "" {
		f.add(about(c, time.Time{}), DatabaseBackupFailed, warning, advice, "the backup of database %s failed: %s", name, st.Database.Backup.Error)
	}
}

// routes attributes each overdue certificate to the first service that uses it.
func (f *finder) routes(c *plan.ServiceCount) {
	for _, r := range c.Spec.Routes {
		host := plan.RouteHost(r)
		if until, overdue := f.hosts[host]; overdue && r.TLS != nil {
			advice := "gateway.log says why it is not renewed"
			if r.TLS.From == holdfast.CertFiles {
				advice = "replace its files and run `holdfast up`"
			}
			f.certificate(holdfast.Alert{App: c.App, Service: c.Name, Object: host}, "host "+cmp.Or(host, "*"), until, advice)
			delete(f.hosts, host)
		}
	}
}

func (f *finder) volumes() {
	on := func(volume, node string) holdfast.Alert {
		return holdfast.Alert{App: plan.OwnerOf(f.snap, volume), Volume: volume, Node: f.snap.NodeName(node)}
	}
	for _, b := range f.snap.VolumeBindings.All("") {
		if b.Missing && !f.snap.Removed(b.Node) && f.snap.BindingOn(b.Volume, b.Node) == *b {
			a := on(b.Volume, b.Node)
			f.add(a, VolumeMissing, criticalIf(!b.Standby), "mount its disk, or see `holdfast volume recover "+b.Volume+" --dry-run`", "volume %s is missing on node %s", b.Volume, a.Node)
		}
		if b.Lost != "" && f.within(setbackLasts, b.Since) {
			a := on(b.Volume, b.Node)
			a.Since = b.Since
			f.add(a, VolumeFailover, critical, "see `holdfast volume ls`", "volume %s was recovered on node %s, and lost %s", b.Volume, a.Node, b.Lost)
		}
	}
	for _, rv := range f.snap.ReplicatedVolumes.All("") {
		f.volumeFailover(rv)
		f.found = append(f.found, OfVolume(f.snap, rv)...)
	}
	for _, b := range f.snap.Backups.All("") {
		if why := cmp.Or(b.Failed, b.UploadFailed); why != "" && !f.snap.Removed(b.Node) && f.scheduled(b.Volume) {
			a := on(b.Volume, b.Node)
			f.add(a, VolumeBackupFailed, warning, "see `holdfast volume ls`", "node %s cannot back up volume %s: %s", a.Node, b.Volume, why)
		}
	}
}

// scheduled reports whether an app still asks for snapshots of a volume.
func (f *finder) scheduled(volume string) bool {
	for _, app := range f.snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Name == volume && v.Snapshots != nil {
				return true
			}
		}
	}
	return false
}

// monitoring finds what would keep alerts from reaching the operator.
func (f *finder) monitoring() {
	for name, w := range f.snap.Webhooks.All("") {
		if w.Outbox.Error != "" {
			f.add(holdfast.Alert{Object: name}, WebhookFailing, warning, "see `holdfast cluster alerts webhook ls`", "webhook %s does not receive notifications: %s", name, w.Outbox.Error)
		}
	}
	for _, u := range f.snap.Principals.All("user/") {
		if u.Role == holdfast.RoleMetrics && u.Removed.IsZero() && Overdue(u.Until.Add(-u.Lifetime.Std()), u.Until, f.now) {
			f.certificate(holdfast.Alert{Object: u.Name}, "user "+u.Name, u.Until, "run `holdfast cluster metrics setup DIR --replace`")
		}
	}
}

// ingressProblem returns the first thing that a node cannot do, or "".
func ingressProblem(st holdfast.IngressStatus) string {
	for _, ip := range st.FloatingIPs {
		if ip.Error != "" {
			return "hold " + ip.Address.String() + ": " + ip.Error
		}
	}
	if st.HealthError != "" {
		return "serve health checks: " + st.HealthError
	}
	return ""
}
