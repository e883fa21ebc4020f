package database

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"

	"filippo.io/age"

	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// BackupConfig is the part of Config for backups.
type BackupConfig struct {
	holdfast.BackupSpec
	Folder string `json:"folder"`           // in the destination, for all series of the service
	Subdir string `json:"subdir,omitempty"` // see backup.Base
	Roots  []byte `json:"roots,omitempty"`  // the node's trusted certificates; the official images have none
}

// Open returns the destination. largest is objstore.Options.Largest.
func (c *BackupConfig) Open(largest uint64) (_ objstore.Store, err error) {
	var credentials []byte
	if c.Credentials != "" {
		if credentials, err = os.ReadFile(c.Credentials); err != nil {
			return nil, err
		}
	}
	return objstore.Open(c.To, objstore.Options{Credentials: string(credentials), Roots: c.Roots, Largest: largest})
}

// BackupPath, followed by TakeTool or FlushTool, is where the primary's manager does the work of that tool.
const BackupPath = "/v1/backup/"

// backups is a running backup.Schedule.
type backups struct {
	schedule *backup.Schedule
	ctx      context.Context // done when it stops
	stop     context.CancelFunc
}

// startBackups starts the schedule, if there is one and it is not running. A failure to do so appears in the status.
func (m *Manager) startBackups() {
	c := m.cfg.Backup
	if c == nil || m.backups.Load() != nil {
		return
	}
	store, err := c.Open(2 * m.engine.Size())
	var recipients []age.Recipient
	if err == nil {
		recipients, err = age.ParseRecipients(strings.NewReader(strings.Join(c.Recipients, "\n")))
	}
	if err != nil {
		m.publishBackup(holdfast.BackupStatus{Error: err.Error()})
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	schedule := backup.NewSchedule(backup.Config{
		Store: store, Folder: c.Folder + "/" + m.cfg.ID, Recipients: recipients, Every: c.Every.Std(), Keep: c.Keep, Engine: m.cfg.Engine, Subdir: c.Subdir,
	}, m.engine, m.publishBackup)
	m.backups.Store(&backups{schedule, ctx, cancel})
	go schedule.Run(ctx)
}

// stopBackups cancels the schedule. It does not wait, so that a destination that hangs cannot delay a failover.
func (m *Manager) stopBackups() {
	if b := m.backups.Swap(nil); b != nil {
		b.stop()
	}
	m.publishBackup(holdfast.BackupStatus{})
}

func (m *Manager) publishBackup(b holdfast.BackupStatus) {
	m.update(func(st *holdfast.MemberStatus) { st.Backup = b })
}

func (m *Manager) serveBackup(w http.ResponseWriter, r *http.Request) {
	b := m.backups.Load()
	if b == nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		http.Error(w, cmp.Or(m.latest.Status.Backup.Error, fmt.Sprintf("this replica is %s, not the primary", m.latest.Status.State)), http.StatusConflict)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	var base backup.Base
	var err error
	if r.URL.Path == BackupPath+FlushTool {
		err = b.schedule.Flush(ctx)
	} else {
		base, err = b.schedule.Take(ctx)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	json.NewEncoder(w).Encode(base) //nolint:errcheck // the backup exists anyway
}
