package replica

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// isLive reports whether r should be running and has not exited.
func isLive(r api.ReplicaView) bool { return r.Desired == holdfast.Run && !r.Status.State.Ended() }

// Resolve finds the replica that ref names: an ID, SERVICE.SLOT, its container's name, or SERVICE for one of its replicas that is ready.
func Resolve(ctx context.Context, cli *command.CLI, ref string) (api.ReplicaView, error) {
	views, err := cli.AppViews(ctx)
	if err != nil {
		return api.ReplicaView{}, err
	}
	found := match(views, ref)
	if len(found) == 0 {
		return api.ReplicaView{}, noReplica(views, ref)
	}
	if apps := appsOf(found); len(apps) > 1 {
		return api.ReplicaView{}, command.Usagef("%s is a service in several apps: name one with --app: %s", ref, strings.Join(apps, ", "))
	}
	best := found[0]
	for _, r := range found[1:] {
		if n, most := rank(r), rank(best); n > most || n == most && r.Created.After(best.Created) {
			best = r
		}
	}
	if !isLive(best) && best.ID != ref {
		return best, holdfast.Errorf(holdfast.ErrUnavailable, "%s has no running replica (%s is %s): see holdfast ps -a", ref, best.ID, output.ReplicaState(best))
	}
	return best, nil
}

// appsOf lists the apps of replicas, sorted.
func appsOf(replicas []api.ReplicaView) []string {
	apps := command.NamesOf(replicas, func(r api.ReplicaView) string { return r.App })
	slices.Sort(apps)
	return slices.Compact(apps)
}

// rank orders the replicas that match a name: ready ones first, then newest first.
func rank(r api.ReplicaView) int {
	n := r.Release
	if isLive(r) {
		n += 1 << 30
	}
	if r.Status.Ready {
		n += 1 << 31
	}
	if IsPrimary(r) {
		n += 1 << 29
	}
	return n
}

// match returns the replicas that ref may mean.
func match(views []api.AppView, ref string) (found []api.ReplicaView) {
	service, slot, dotted := cutSlot(ref)
	for _, s := range command.ServicesOf(views) {
		for _, r := range s.Replicas {
			if r.ID == ref {
				return []api.ReplicaView{r}
			}
			if s.Name == ref || containerName(&s, r) == ref || dotted && s.Name == service && r.Slot == slot {
				found = append(found, r)
			}
		}
	}
	return found
}

// noReplica returns the error for a ref that matches no replica.
func noReplica(views []api.AppView, ref string) error {
	var services, slots []string
	for _, s := range command.ServicesOf(views) {
		if s.Name == ref {
			return holdfast.Errorf(holdfast.ErrUnavailable, "service %s has no replica: see holdfast ps", ref)
		}
		services = append(services, s.Name)
		for _, r := range s.Replicas {
			slots = append(slots, output.ReplicaName(s.Name, r.Slot))
		}
	}
	return command.CheckName("service or replica", ref, services, slots...)
}

// cutSlot splits "web.2".
func cutSlot(ref string) (service string, slot int, ok bool) {
	i := strings.LastIndexByte(ref, '.')
	if i < 0 {
		return "", 0, false
	}
	n, err := strconv.Atoi(ref[i+1:])
	return ref[:i], n, err == nil
}

// InService lists the live replicas of a service.
func InService(views []api.AppView, service string) []api.ReplicaView {
	var out []api.ReplicaView
	for _, s := range command.ServicesOf(views) {
		for _, r := range s.Replicas {
			if s.Name == service && isLive(r) {
				out = append(out, r)
			}
		}
	}
	return out
}

// IsPrimary reports whether r is the ready primary of a replicated database.
func IsPrimary(r api.ReplicaView) bool {
	return r.Status.Ready && r.Status.Database != nil && r.Status.Database.State == holdfast.MemberPrimary
}

// indexFlag adds --index, an alternative to writing SERVICE.2.
func indexFlag(cmd *cobra.Command, index *int) {
	cmd.Flags().IntVar(index, "index", 0, "slot of SERVICE's replica, as in SERVICE.2")
}

// atIndex returns ref, qualified with the slot from --index if one was given.
func atIndex(ref string, index int) string {
	if index == 0 {
		return ref
	}
	return output.ReplicaName(ref, index)
}
