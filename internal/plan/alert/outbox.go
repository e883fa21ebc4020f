package alert

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// settle is how long a condition that also occurs in ordinary operation must last, or be gone, before it is reported.
	settle = 15 * time.Second
	// These bound an outbox, which is one record. Further alerts of a name are reported as earlier ones resolve.
	maxPerName = 50
	maxQueue   = 200
)

// flapping lists the alerts that must settle.
var flapping = []string{
	ServiceDown, ServiceBlocked, CrashLoop, DatabaseDown, DatabaseUnprotected, DatabaseBackupFailed,
	VolumeDown, VolumeUnprotected, VolumeDegraded, VolumeNearlyFull, CertificateExpiring, WebhookFailing,
}

// key identifies an alert while its text and severity change.
type key struct {
	name, app, service, volume, node, object string
	since                                    int64
}

func keyOf(a holdfast.Alert) key {
	k := key{a.Name, a.App, a.Service, a.Volume, a.Node, a.Object, 0}
	if a.Name == DatabaseFailover || a.Name == RolledBack { // a second one may begin before the alert of the first has ended
		k.since = a.Since.UnixNano()
	}
	return k
}

// Tracker follows alerts over time. The zero value is ready to use. Replacing a Tracker only delays notifications.
type Tracker struct {
	began, now time.Time
	firing     []holdfast.Alert
	seen       map[key]span
}

type span struct{ first, last time.Time }

// Observe records the alerts that are firing now.
func (t *Tracker) Observe(firing []holdfast.Alert, now time.Time) {
	if t.seen == nil {
		t.began, t.seen = now, map[key]span{}
	}
	for _, a := range firing {
		s, ok := t.seen[keyOf(a)]
		if !ok || s.last.Before(t.now) {
			s.first = now
		}
		t.seen[keyOf(a)] = span{s.first, now}
	}
	t.now, t.firing = now, firing
	for k, s := range t.seen {
		if s.last.Before(now) && t.settled(k.name, s.last) {
			delete(t.seen, k)
		}
	}
}

func (t *Tracker) settled(name string, since time.Time) bool {
	return !slices.Contains(flapping, name) || t.now.Sub(since) >= settle
}

// Enqueue returns the outbox of the named webhook with the notifications that it is due, and reports whether there are any.
// A full queue drops its oldest entries. It does not modify o's slices.
func (t *Tracker) Enqueue(webhook string, o holdfast.Outbox) (holdfast.Outbox, bool) {
	var firing, due []holdfast.Notification
	told, count := map[key]bool{}, map[string]int{}
	for _, n := range o.Firing {
		if _, seen := t.seen[keyOf(n.Alert)]; seen || !t.settled(n.Name, t.began) {
			escalated := func(a holdfast.Alert) bool { return a.Severity == critical && keyOf(a) == keyOf(n.Alert) }
			if i := slices.IndexFunc(t.firing, escalated); i >= 0 && n.Severity != critical {
				n.Alert, n.Time = t.firing[i], t.now
				due = append(due, n)
			}
			firing, told[keyOf(n.Alert)] = append(firing, n), true
			count[n.Name]++
		} else {
			n.Status, n.Time = holdfast.AlertResolved, t.now
			due = append(due, n)
		}
	}
	for _, a := range t.firing {
		k, own := keyOf(a), a.Name == WebhookFailing && a.Object == webhook
		if told[k] || own || count[a.Name] >= maxPerName || !t.settled(a.Name, t.seen[k].first) {
			continue
		}
		sum := sha256.Sum256(fmt.Append(nil, k, t.now.UnixNano()))
		n := holdfast.Notification{ID: fmt.Sprintf("%x", sum[:8]), Status: holdfast.AlertFiring, Time: t.now, Alert: a}
		firing, due = append(firing, n), append(due, n)
		count[a.Name]++
	}
	queue := slices.Concat(o.Queue, due)
	excess := max(len(queue)-maxQueue, 0)
	o.Firing, o.Queue, o.Dropped = firing, queue[excess:], o.Dropped+excess
	return o, len(due) > 0
}

// Delivered returns o after the receiver has accepted sent. It does not modify o's slices.
func Delivered(o holdfast.Outbox, sent []holdfast.Notification, now time.Time) holdfast.Outbox {
	o.Queue = slices.DeleteFunc(slices.Clone(o.Queue), func(n holdfast.Notification) bool {
		return slices.ContainsFunc(sent, func(s holdfast.Notification) bool {
			return s.ID == n.ID && s.Status == n.Status && s.Severity == n.Severity
		})
	})
	o.Delivered, o.Error = now, ""
	return o
}
