// Package disaster is the agent's side of disaster recovery: backups, restores, recovery from the
// loss of quorum, and the local API of an agent that waits for a quorum. Package recovery does the
// work on the data.
package disaster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/monitor/warnings"
	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Recoverer implements server.Recovery, with and without quorum.
type Recoverer struct {
	Cluster *membership.Membership
	State   server.State // the cluster state or, without quorum, its last local copy
	Stale   func() (confirmed time.Time, stale bool)
	Restart func(cause error) // restarts the agent
	// Images and FetchImage are for backups, which need a quorum.
	Images     *image.Store
	FetchImage func(ctx context.Context, ref string) error
}

// engine returns this node's etcd member.
func (r Recoverer) engine() (*etcd.Engine, error) {
	if len(r.Cluster.Config().Etcd.URLs) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the state is in an external etcd (--etcd): use etcd's own tools, and keep a copy of %s", r.Cluster.Config().ClusterDir())
	}
	engine := r.Cluster.BootedEngine()
	if engine == nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "this node has no copy of the state: do this on a member (holdfast node ls)")
	}
	return engine, nil
}

// Backup writes a backup of the cluster to w, encrypted for keys. It needs a quorum.
func (r Recoverer) Backup(ctx context.Context, keys []string, w io.Writer) error {
	recipients, err := recovery.ParseRecipients(keys)
	if err != nil {
		return fmt.Errorf("--recipient: %w", err)
	}
	engine, err := r.engine()
	if err != nil {
		return err
	}
	cfg := r.Cluster.Config()
	if err := r.Cluster.ReadQuorum(ctx); err != nil {
		return fmt.Errorf("back up the cluster: %w", err)
	}
	return recovery.Source{
		Cluster: r.Cluster.Credentials().Identity().Cluster, Version: cfg.Version, ClusterDir: cfg.ClusterDir(), Engine: engine, State: r.Cluster.State(),
		Images: r.Images, Fetch: r.FetchImage, SessionStore: sessionproc.Addr().String(),
	}.Backup(ctx, w, recipients)
}

// Restore stages a backup on an empty cluster, and restarts the agent to apply it.
func (r Recoverer) Restore(ctx context.Context, backup io.Reader) (api.RecoveryReport, error) {
	if _, err := r.engine(); err != nil {
		return api.RecoveryReport{}, err
	}
	if err := recovery.CheckEmpty(r.State.Snapshot()); err != nil {
		return api.RecoveryReport{}, err
	}
	m, err := recovery.StageBackup(ctx, r.Cluster.Config().DataDir, backup, func(m recovery.Manifest) error {
		return errors.Join(recovery.CheckEmpty(r.State.Snapshot()), skew.Check(r.Cluster.Config().Version, m.Version))
	})
	if err == nil {
		r.Restart(&membership.Restart{Reason: "restoring a backup"})
	}
	return api.RecoveryReport{Notes: m.Notes}, err
}

// Recover stages a recovery of the cluster from this member's copy of the state, and restarts the
// agent to apply it. It refuses while the cluster has a quorum.
func (r Recoverer) Recover(ctx context.Context, dryRun bool) (api.RecoveryReport, error) {
	engine, err := r.engine()
	if err != nil {
		return api.RecoveryReport{}, err
	}
	confirmed, stale := r.Stale()
	if !stale || engine.HasLeader() {
		return api.RecoveryReport{}, holdfast.Errorf(holdfast.ErrConflict, "the cluster has a quorum and needs no recovery: remove lost nodes with `holdfast node rm`")
	}
	survivor := recovery.Survivor{Node: r.Cluster.Config().NodeID, DataDir: r.Cluster.Config().DataDir, Engine: engine, State: r.State.Snapshot(), Confirmed: confirmed}
	if _, known := survivor.State.Nodes.Get(survivor.Node); !known {
		return api.RecoveryReport{}, holdfast.Errorf(holdfast.ErrConflict, "this member has not received the state yet: recover on another, or restore a backup")
	}
	if err := recovery.CheckPeers(survivor.State, engine.Applied(), recovery.AskPeers(ctx, r.Cluster.Credentials(), survivor.State)); err != nil {
		return api.RecoveryReport{}, err
	}
	report := api.RecoveryReport{Notes: survivor.Plan().Notes}
	if dryRun {
		return report, nil
	}
	if err = survivor.Stage(ctx); err == nil {
		r.Restart(&membership.Restart{Reason: "recovering the cluster"})
	}
	return report, err
}

// Readdress finds out which members are at addresses, and restarts the agent to use them. It
// refuses while the node has a quorum.
func (r Recoverer) Readdress(ctx context.Context, addresses []string) (report api.RecoveryReport, _ error) {
	if _, stale := r.Stale(); !stale {
		return report, holdfast.Errorf(holdfast.ErrConflict, "this node has a quorum: run this on the nodes that have none")
	}
	found, err := recovery.Locate(ctx, r.Cluster.Credentials(), r.Cluster.Addr(), addresses)
	if err != nil {
		return report, err
	}
	for id, addr := range found {
		report.Notes = append(report.Notes, fmt.Sprintf("Node %s is at %s.", r.State.Snapshot().NodeName(id), addr))
	}
	slices.Sort(report.Notes)
	r.Restart(&membership.Restart{Reason: "members have new addresses", Between: func() error { return r.Cluster.Readdress(found) }})
	return report, nil
}

// RunSchedule takes the scheduled backups until ctx is done. A failure raises a warning and an alert until the
// next success. It waits until the node is a member of the embedded etcd.
func (r Recoverer) RunSchedule(ctx context.Context, b config.Backup, warn *warnings.Set, report *health.Reporter) error {
	cfg := r.Cluster.Config()
	store, err := b.Open()
	if store == nil {
		report.BackedUp(time.Time{}, err)
		return err
	}
	for r.Cluster.BootedEngine() == nil {
		report.BackedUp(time.Time{}, nil)
		if err := pause.For(ctx, 5*time.Second); err != nil {
			return err
		}
	}
	// With the cluster's ID in the name, a reinstalled node never rotates away the backups that it
	// is to be restored from.
	s := recovery.Schedule{Store: store, Folder: "cluster/" + r.Cluster.Credentials().Identity().Cluster + "/" + cfg.NodeID, Every: b.Every, Keep: b.Keep}
	backup := func(ctx context.Context, w io.Writer) error { return r.Backup(ctx, b.Recipients, w) }
	return s.Run(ctx, backup, func(newest time.Time, err error) {
		report.BackedUp(newest, err)
		if err == nil {
			warn.Delete("backup")
			return
		}
		cfg.Log.Error("back up the cluster", "err", err)
		warn.Store("backup", api.Problem{What: err.Error(), Advice: "remove the cause; the backup is retried every minute", Served: true})
	})
}

// UnrestoredSessions reports a problem if a restore could not import all sessions.
func UnrestoredSessions(dataDir string) []api.Problem {
	path, exists := recovery.Unrestored(dataDir)
	if !exists {
		return nil
	}
	return []api.Problem{{
		What: "some sessions of the backup were not restored; the agent's log says which", Served: true,
		Advice: "unzip " + path + ", import them with holdfast sessions import, then delete the file",
	}}
}
