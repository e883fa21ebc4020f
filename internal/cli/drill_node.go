package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mayKillNode returns the ready replicas of victim's service on the drill's node. It returns an
// error if killing the node would harm a service of any app, or if the user declines.
func (a *app) mayKillNode(ctx context.Context, victim api.ReplicaView, d drill) (killed []string, err error) {
	node, err := a.api().Node(ctx, d.on)
	if err != nil {
		return nil, err
	}
	all, err := a.api().Replicas(ctx, "", "", false)
	if err != nil {
		return nil, err
	}
	hit := map[string]api.ReplicaView{} // one of each service
	for _, r := range all {
		if r.Node != node.ID {
			continue
		}
		hit[r.App+"/"+r.Service] = r
		if r.App == victim.App && r.Service == victim.Service && r.Status.Ready {
			killed = append(killed, r.ID)
		}
	}
	services := slices.Sorted(maps.Keys(hit))
	for _, name := range services {
		p, err := a.predictedOutcome(ctx, hit[name], api.FaultNodeDown)
		if err == nil {
			err = d.checkHarm(name, p)
		}
		if err != nil {
			return nil, err
		}
	}
	if d.yes {
		return killed, nil
	}
	question := fmt.Sprintf("Kill node %s for %s", node.Name, d.dead)
	if len(services) > 0 {
		question += ", with its replicas of " + strings.Join(services, ", ")
	}
	return killed, a.agree(question+"?", "--yes", "nothing was killed")
}

// strikeNode kills a node, and waits until the service has as many ready replicas as before and the node is back.
func (a *app) strikeNode(ctx context.Context, victim api.ReplicaView, before []api.ReplicaView, dead time.Duration, out *drillResult) error {
	if err := a.api().KillNode(ctx, out.Node, dead); err != nil {
		return err
	}
	if err := pause.For(ctx, api.KillDelay); err != nil {
		return err
	}
	begin := time.Now()
	a.note("killed node %s; it restarts automatically in %s", out.Node, dead)
	if err := a.awaitReplaced(ctx, victim, before, begin, dead+drillWait, out); err != nil {
		return err
	}
	if err := pause.For(ctx, dead-time.Since(begin)); err != nil {
		return err
	}
	for !a.isBack(ctx, out.Node) {
		if time.Since(begin) > dead+drillWait {
			return holdfast.Errorf(holdfast.ErrUnavailable, "node %s is not back after %s: see its agent's log", out.Node, dead+drillWait)
		}
		if err := pause.For(ctx, 10*drillLook); err != nil {
			return err
		}
	}
	out.Back = holdfast.Duration(time.Since(begin))
	return nil
}

// isBack reports whether a node is alive and all of its processes are running.
func (a *app) isBack(ctx context.Context, node string) bool {
	if n, err := a.api().Node(ctx, node); err != nil || n.Status.Dead() {
		return false
	}
	b, err := a.api().Build(ctx, node)
	return err == nil && b.Ready
}
