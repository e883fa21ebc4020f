package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/session/host"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Restart ends the agent's loops, to start them again in the same process as after a change of its role. Containers go on.
type Restart struct {
	Reason  string
	Between func() error // runs while everything is closed; may be nil
}

func (r *Restart) Error() string { return r.Reason }
func (r *Restart) Unwrap() error { return ErrRestart }

// applyRecovery applies a staged recovery or restore.
func (d *process) applyRecovery(ctx context.Context) error {
	addr, err := d.cfg.advertised()
	if err != nil {
		return err
	}
	return recovery.Target{
		Node: d.node.ID, Name: d.node.Name, URL: "https://" + addr.String(),
		DataDir: d.cfg.DataDir, ClusterDir: d.cfg.clusterDir(), EtcdDir: d.cfg.dir("etcd"), ImageDir: d.cfg.dir("images"), SessionDir: d.cfg.dir("sessions"),
		Reset: d.resetMembership, RecoverSessions: host.Recover, Log: d.cfg.Log,
	}.Apply(ctx)
}

// resetMembership implements recovery.Target.Reset.
func (d *process) resetMembership(ctx context.Context, restore bool) error {
	dir := d.cfg.clusterDir()
	failed := errors.Join(os.RemoveAll(d.cfg.epochFile()), os.RemoveAll(filepath.Join(dir, "members.json")), os.RemoveAll(filepath.Join(dir, cluster.RosterFile)))
	if !restore {
		return failed
	}
	for _, c := range []Child{d.gatewayChild(), d.sessionChild()} {
		if _, pid, err := c.Query(ctx); err == nil {
			failed = errors.Join(failed, pidfd.End(ctx, pid))
		}
	}
	return failed
}

// recoverer implements server.Recovery, with and without quorum.
type recoverer struct {
	d     *process
	state server.State
	stale func() (confirmed time.Time, stale bool)
}

func (d *process) recoverer() recoverer { return recoverer{d, d.state, d.quorum.Stale} }

// engine returns this node's etcd member.
func (r recoverer) engine() (*etcd.Engine, error) {
	if r.d.cfg.external() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the state is in an external etcd (--etcd): use etcd's own tools, and keep a copy of %s", r.d.cfg.clusterDir())
	}
	engine := r.d.booted.Load()
	if engine == nil {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "this node has no copy of the state: do this on a member (holdfast node ls)")
	}
	return engine, nil
}

func (r recoverer) Backup(ctx context.Context, keys []string, w io.Writer) error {
	recipients, err := recovery.ParseRecipients(keys)
	if err != nil {
		return fmt.Errorf("--recipient: %w", err)
	}
	engine, err := r.engine()
	if err != nil {
		return err
	}
	d := r.d
	if err := d.readQuorum(ctx); err != nil {
		return fmt.Errorf("back up the cluster: %w", err)
	}
	return recovery.Source{
		Cluster: d.cluster.creds.Identity().Cluster, Version: Version, ClusterDir: d.cfg.clusterDir(), Engine: engine, State: d.state,
		Images: d.images, Fetch: d.nodeImages().EnsureCopy, SessionStore: Addr().String(),
	}.Backup(ctx, w, recipients)
}

func (r recoverer) Restore(ctx context.Context, backup io.Reader) (api.RecoveryReport, error) {
	if _, err := r.engine(); err != nil {
		return api.RecoveryReport{}, err
	}
	if err := recovery.CheckEmpty(r.state.Snapshot()); err != nil {
		return api.RecoveryReport{}, err
	}
	m, err := recovery.StageBackup(ctx, r.d.cfg.DataDir, backup, func(m recovery.Manifest) error {
		return errors.Join(recovery.CheckEmpty(r.state.Snapshot()), compatible(Version, m.Version))
	})
	if err == nil {
		r.d.restart(&Restart{Reason: "a backup is to be restored"})
	}
	return api.RecoveryReport{Notes: m.Notes}, err
}

func (r recoverer) Recover(ctx context.Context, dryRun bool) (api.RecoveryReport, error) {
	engine, err := r.engine()
	if err != nil {
		return api.RecoveryReport{}, err
	}
	confirmed, stale := r.stale()
	if !stale || engine.HasLeader() {
		return api.RecoveryReport{}, holdfast.Errorf(holdfast.ErrConflict, "the cluster has a quorum and needs no recovery: remove lost nodes with `holdfast node rm`")
	}
	survivor := recovery.Survivor{Node: r.d.node.ID, DataDir: r.d.cfg.DataDir, Engine: engine, State: r.state.Snapshot(), Confirmed: confirmed}
	if _, known := survivor.State.Nodes.Get(survivor.Node); !known {
		return api.RecoveryReport{}, holdfast.Errorf(holdfast.ErrConflict, "this member has not received the state yet: recover on another, or restore a backup")
	}
	if err := recovery.CheckPeers(survivor.State, engine.Applied(), recovery.AskPeers(ctx, r.d.cluster.creds, survivor.State)); err != nil {
		return api.RecoveryReport{}, err
	}
	report := api.RecoveryReport{Notes: survivor.Plan().Notes}
	if dryRun {
		return report, nil
	}
	if err = survivor.Stage(ctx); err == nil {
		r.d.restart(&Restart{Reason: "the cluster is to be recovered"})
	}
	return report, err
}

// servePeerStatus serves recovery.StatusPath, also while the agent waits for a quorum.
func (d *process) servePeerStatus(w http.ResponseWriter, r *http.Request) {
	var status recovery.PeerStatus
	if engine := d.booted.Load(); engine != nil {
		status.Applied = engine.Applied()
	}
	if d.cluster.state.Load() != nil {
		ctx, cancel := context.WithTimeout(r.Context(), recovery.StatusReadTimeout)
		defer cancel()
		status.Quorum = d.readQuorum(ctx) == nil
	}
	json.NewEncoder(w).Encode(status) //nolint:errcheck // the reader is gone
}

// checkBackup validates the flags of scheduled backups.
func (cfg Config) checkBackup() error {
	switch s := cfg.Backup; {
	case s.Dir == "" && s.Every == 0 && s.Keep == 0 && len(s.Recipients) == 0:
		return nil
	case !filepath.IsAbs(s.Dir):
		return holdfast.Errorf(holdfast.ErrInvalid, "scheduled backups need --backup-dir with an absolute path")
	case cfg.external():
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-dir does not work with --etcd: use etcd's own tools")
	case s.Every < time.Minute:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-every %s: want at least 1m", s.Every)
	case s.Keep < 1:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-keep %d: want at least 1", s.Keep)
	}
	if _, err := recovery.ParseRecipients(cfg.Backup.Recipients); err != nil {
		return fmt.Errorf("--backup-recipient: %w", err)
	}
	return nil
}

// scheduleBackups takes the scheduled backups until ctx ends. A failure is a problem of the node until the next success.
func (d *process) scheduleBackups(ctx context.Context) error {
	s := d.cfg.Backup
	if s.Dir == "" {
		return nil
	}
	// With the cluster's ID in the name, a reinstalled node never rotates away the backups that it is to be restored from.
	prefix := fmt.Sprintf("holdfast-%s-%s-", d.cluster.creds.Identity().Cluster, d.node.ID)
	backup := func(ctx context.Context, w io.Writer) error { return d.recoverer().Backup(ctx, s.Recipients, w) }
	return s.Run(ctx, prefix, backup, func(err error) {
		if err == nil {
			d.warnings.Delete("backup")
			return
		}
		d.cfg.Log.Error("back up the cluster", "err", err)
		d.warnings.Store("backup", api.Problem{What: err.Error(), Advice: "remove the cause; the backup is retried every minute", Served: true})
	})
}

// importSessions completes a restore, and then closes done.
func (d *process) importSessions(ctx context.Context, done chan<- struct{}) error {
	err := recovery.ImportSessions(ctx, d.cfg.DataDir, d.state.Snapshot(), Addr().String(), d.cfg.Log)
	if err == nil {
		close(done)
	}
	return err
}

func (d *process) unrestoredSessions() []api.Problem {
	path, exists := recovery.Unrestored(d.cfg.DataDir)
	if !exists {
		return nil
	}
	return []api.Problem{{
		What: "some sessions of the backup were not restored; the agent's log says which", Served: true,
		Advice: "unzip " + path + ", import them with holdfast sessions import, then delete the file",
	}}
}
