package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"net/netip"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// prepareDatabase makes the manager the main process of a database's container. See package database.
func (t *task) prepareDatabase(context.Context) error {
	if t.spec.Database == nil {
		return nil
	}
	db := t.agent.store.Snapshot().DatabaseOf(t.replica.App, t.replica.Service)
	if db == nil || db.Password == "" {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the database's record has not reached this node")
	}
	if err := t.mountProgram(); err != nil {
		return err
	}
	state, err := t.agent.volumes.DatabaseState(db.Volume)
	if err != nil {
		return err
	}
	t.managerConfig, err = json.Marshal(database.ConfigFor(db, &t.spec, t.replica.Node, t.oci.Process.Args))
	t.oci.Process.Args = []string{database.ProgramPath, database.ManagerCommand}
	t.oci.Mounts = append(t.oci.Mounts,
		t.bind(state, holdfast.Mount{Type: "volume", Target: database.StatePath}),
		tmpfsMount(holdfast.Mount{Target: database.RunPath, FileMode: 0o777, SizeBytes: 16 << 20}))
	return err
}

// mountProgram puts Holdfast's binary at database.ProgramPath in the container.
func (t *task) mountProgram() error {
	t.oci.Mounts = append(t.oci.Mounts,
		specs.Mount{Destination: database.ProgramPath, Type: "bind", Source: t.agent.program.Path, Options: []string{"bind", "ro", "rprivate", "nosuid", "nodev"}})
	return t.agent.program.Update()
}

// assignment implements database.Relay.Assignment.
func (t *task) assignment(ctx context.Context, after int64) (database.Assignment, int64, error) {
	snap, err := t.agent.store.Wait(ctx, after)
	if err != nil {
		return database.Assignment{}, 0, err
	}
	db := snap.DatabaseOf(t.replica.App, t.replica.Service)
	if db == nil {
		return database.Assignment{}, snap.Revision, nil
	}
	var source netip.Addr
	if primary, ok := snap.Replicas.Get(db.Replica); ok {
		source = primaryAddress(&t.spec, primary.Addresses)
	}
	return database.AssignmentOf(db, t.replica.Node, source), snap.Revision, nil
}

// manage relays orders to the replica's manager and its status to reports, until ctx is done.
func (t *task) manage(ctx context.Context, reports chan<- database.Report) {
	database.Relay{
		Manager: t.address(), Assignment: t.assignment, Unresponsive: 10 * time.Second, Failed: 30 * time.Second,
		Leased: func() bool { return t.agent.lease == nil || t.agent.lease.Holds() },
		Excused: func(asked time.Time) bool {
			return t.agent.freezer != nil && t.agent.freezer.excuses(t.replica.ID, asked)
		},
	}.Run(ctx, func(r database.Report) {
		select {
		case reports <- r:
		case <-ctx.Done():
		}
	})
}

// handleMember reports a member's new status.
func (t *task) handleMember(r database.Report) {
	events := r.Events(*cmp.Or(t.status.Database, new(holdfast.MemberStatus)))
	if t.status.Database = &r.Status; r.Ready != t.status.Ready {
		t.setReady(r.Ready, r.Reason())
	}
	if t.status.Reason = r.Reason(); r.Ready {
		t.status.Reason = ""
	}
	for i, e := range events {
		events[i] = t.event(e.Type, e.Message)
	}
	t.agent.reports.put(t.status, events...)
}
