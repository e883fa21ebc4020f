package drill

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mayKillNode returns the ready replicas of victim's service on the drill's node. It returns an
// error if killing the node would harm a service of any app, or if the user declines.
func mayKillNode(ctx context.Context, cli *command.CLI, victim api.ReplicaView, d drill) (killed []string, err error) {
	node, err := cli.API().Node(ctx, d.on)
	if err != nil {
		return nil, err
	}
	all, err := cli.API().Replicas(ctx, "", "", false)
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
		p, err := predictedOutcome(ctx, cli, hit[name], api.FaultNodeDown)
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
	return killed, cli.Ask(question+"?", "--yes", "nothing was killed")
}

// strikeNode kills a node, and waits until the service has as many ready replicas as before and the node is back.
func strikeNode(ctx context.Context, cli *command.CLI, victim api.ReplicaView, before []api.ReplicaView, dead time.Duration, out *drillResult) error {
	if err := cli.API().KillNode(ctx, out.Node, dead); err != nil {
		return err
	}
	if err := pause.For(ctx, api.KillDelay); err != nil {
		return err
	}
	begin := time.Now()
	cli.Note("killed node %s; it restarts automatically in %s", out.Node, dead)
	if err := awaitReplaced(ctx, cli, victim, before, begin, dead+drillWait, out); err != nil {
		return err
	}
	if err := pause.For(ctx, dead-time.Since(begin)); err != nil {
		return err
	}
	for !isBack(ctx, cli, out.Node) {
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
func isBack(ctx context.Context, cli *command.CLI, node string) bool {
	if n, err := cli.API().Node(ctx, node); err != nil || n.Status.Dead() {
		return false
	}
	b, err := cli.API().Build(ctx, node)
	return err == nil && b.Ready
}
