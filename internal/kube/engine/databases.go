package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strconv"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// members holds a relay for each running member of an app's databases, by replica.
type members map[string]*member

type member struct {
	address netip.Addr
	stop    context.CancelFunc
	report  atomic.Pointer[database.Report]
}

// report returns the last report of a replica's manager, or nil.
func (m members) report(replica string) *database.Report {
	if m[replica] == nil {
		return nil
	}
	return m[replica].report.Load()
}

// follow starts and stops relays. They end with ctx.
func (m *members) follow(ctx context.Context, a *app, replicas []*mirror.Replica) {
	next := members{}
	for _, r := range replicas {
		id, address := r.Replica.ID, r.Replica.Addresses[mirror.AddressKey]
		running := r.Status.State == holdfast.Starting || r.Status.State == holdfast.Running
		if r.Release.Spec.Database == nil || !running || !address.IsValid() {
			continue
		}
		if next[id] = (*m)[id]; next[id] == nil || next[id].address != address {
			next[id] = a.startRelay(ctx, r.Replica, address)
		}
	}
	for id, old := range *m {
		if next[id] != old {
			old.stop()
		}
	}
	*m = next
}

func (a *app) startRelay(ctx context.Context, r *holdfast.Replica, address netip.Addr) *member {
	m := &member{address: address}
	ctx, m.stop = context.WithCancel(ctx)
	relay := database.Relay{
		Manager: address, Node: r.Node, Unresponsive: holdfast.PodUnresponsiveAfter, Leased: func() bool { return true }, // the leader has a quorum
		Assignment: func(ctx context.Context, after int64) (database.Assignment, int64, error) {
			snap, err := a.State.Wait(ctx, after)
			if err != nil {
				return database.Assignment{}, 0, err
			}
			db := snap.DatabaseOf(r.App, r.Service)
			if db == nil {
				return database.Assignment{}, snap.Revision, nil
			}
			var source netip.Addr
			if primary, ok := snap.Replicas.Get(db.Replica); ok {
				source = primary.Addresses[mirror.AddressKey]
			}
			return database.AssignmentOf(db, r.Node, source), snap.Revision, nil
		},
	}
	go relay.Run(ctx, func(report database.Report) {
		m.report.Store(&report)
		a.changed.send()
	})
	return m
}

// setRoles labels the pods of databases for their Services, and sets their readiness gates.
func (a *app) setRoles(ctx context.Context, snap *store.Snapshot, state mirror.State) error {
	byService := map[string][]*mirror.Replica{}
	for _, r := range state.Replicas {
		if r.Release.Spec.Database != nil {
			byService[r.Replica.Service] = append(byService[r.Replica.Service], r)
		}
	}
	roles := map[string]mirror.Roles{}
	for service, replicas := range byService {
		if db := snap.DatabaseOf(a.name, service); db != nil {
			maps.Copy(roles, mirror.RolesOf(db, replicas))
		}
	}
	var errs []error
	for name, pod := range state.Pods {
		r, want := a.ref("Pod", name), roles[name]
		if want == pod.Roles {
			continue
		}
		errs = append(errs, a.once(r, fmt.Sprint(pod.UID, pod.Roles, want), func() error {
			gate := corev1.PodCondition{Type: render.MemberReady, Status: corev1.ConditionFalse}
			if want.Ready {
				gate.Status = corev1.ConditionTrue
			}
			labels := client.Fields{render.PrimaryLabel: strconv.FormatBool(want.Primary), render.ReaderLabel: strconv.FormatBool(want.Reader)}
			return errors.Join(a.Client.Patch(ctx, r, metadata("labels", labels)),
				a.Client.Patch(ctx, r, client.Fields{"status": client.Fields{"conditions": []corev1.PodCondition{gate}}}, "status"))
		}))
	}
	return errors.Join(errs...)
}
