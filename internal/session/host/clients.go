package host

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// guests returns the services that may use another's keyspace, by password. Every retained release
// counts, because replicas of an older one may still run.
func guests(snap *store.Snapshot) map[string]session.Guest {
	all := map[string]session.Guest{}
	for key, s := range snap.Keyspaces.All("") {
		for _, rel := range snap.Releases.All(s.App + "/") {
			if rel.Spec.Sessions.GuestOf() == s.Service {
				all[s.ForGuest(rel.Service).Password] = session.Guest{Name: store.ServiceKey(rel.App, rel.Service), Of: key}
			}
		}
	}
	return all
}

// The values of holdfast.SessionLevel that added commands.
const (
	queueLevel = 1
	skewLevel  = 2
)

// lacks reports whether another node with a replica, running or not, is below level.
func (h *Host) lacks(level int, snap *store.Snapshot, incarnations *holdfast.Incarnations) bool {
	for id := range incarnations.ByNode {
		if n, ok := snap.Nodes.Get(id); ok && id != h.cfg.Node && n.SessionLevel < level {
			return true
		}
	}
	return false
}

// followPeers tells the server what the cluster state says about the other replicas of s.
func (h *Host) followPeers(snap *store.Snapshot, s *space, incarnations *holdfast.Incarnations) {
	h.server.SetLegacy(s.name(), h.lacks(queueLevel, snap, incarnations))
	if s.group.Leads() {
		h.server.Suspect(s.name(), func(node string) bool { return incarnations.ByNode[node] == 0 || snap.NodeStatus(node).Dead() })
	}
}

// refusal is an unsupported command that a service has sent.
type refusal struct{ service, command string }

// refusals queues them for reportRefusals.
type refusals chan refusal

func (q refusals) add(service, command string) {
	select {
	case q <- refusal{service, command}:
	default: // the client has its error reply
	}
}

// In each refusalPeriod, a node reports up to maxRefusals different commands of a service.
const (
	refusalPeriod = time.Hour
	maxRefusals   = 5
)

// reportRefusals records events for unsupported commands until ctx is done.
func (h *Host) reportRefusals(ctx context.Context) {
	reported, period := map[string][]string{}, time.Tick(refusalPeriod)
	for {
		select {
		case <-ctx.Done():
			return
		case <-period:
			clear(reported)
		case r := <-h.refusals:
			if seen := reported[r.service]; len(seen) < maxRefusals && !slices.Contains(seen, r.command) && h.report(ctx, r) == nil {
				reported[r.service] = append(seen, r.command)
			}
		}
	}
}

func (h *Host) report(ctx context.Context, r refusal) error {
	ctx, cancel := context.WithTimeout(ctx, updateTime)
	defer cancel()
	app, service, _ := strings.Cut(r.service, "/")
	return h.cfg.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Event(holdfast.Event{
			Type: holdfast.SessionsRefused, App: app, Service: service, Node: h.cfg.Node,
			Message: "service " + service + " sent the Redis command " + r.command + ", which the session store does not support: " +
				"if the service needs it, run Redis or Valkey and set x-holdfast.sessions.store to its URL",
		})
		return nil
	})
}
