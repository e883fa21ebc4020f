package database

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	pollTimeout = 500 * time.Millisecond // the longest that a sync request waits for a new status
	leaseGrace  = 3 * pollTimeout        // how long the agent's confirmation of the lease is trusted
	// demoteTimeout limits a clean shutdown, which waits for standbys that may be dead.
	demoteTimeout = 10 * time.Second
	// failedLinger is how long a failed manager waits for the agent to fetch the reason and stop it.
	failedLinger = 5 * time.Second
	maxMessage   = 64 << 10
)

// syncRequest and syncResponse are the only messages between agent and manager. A manager may be older than its agent.
type syncRequest struct {
	Node   string `json:"node,omitempty"` // the member that is meant; another may have taken over its address
	Orders Orders `json:"orders"`
	Leased bool   `json:"leased"`
	Seen   uint64 `json:"seen"` // the last Sequence that the agent has; the response waits for a later one
}

type syncResponse struct {
	Sequence uint64                `json:"sequence"`
	Status   holdfast.MemberStatus `json:"status"`
}

// Manager carries out a member's orders with an Engine.
type Manager struct {
	cfg       Config
	engine    Engine
	epochFile string
	log       *slog.Logger

	backups atomic.Pointer[backups] // nil unless they run

	mu       sync.Mutex
	orders   Orders
	ordered  chan struct{} // capacity 1
	leasedAt time.Time
	latest   syncResponse
	reported chan struct{} // closed when latest changes
}

// NewManager returns a manager that keeps its state in the directory state.
func NewManager(cfg Config, engine Engine, state string, log *slog.Logger) *Manager {
	return &Manager{
		cfg: cfg, engine: engine, epochFile: filepath.Join(state, "epoch.json"), log: log,
		ordered: make(chan struct{}, 1), reported: make(chan struct{}),
		latest: syncResponse{Sequence: 1, Status: holdfast.MemberStatus{State: holdfast.MemberStarting}},
	}
}

// Run serves the agent on l and obeys its orders. When ctx is done, it shuts the server down cleanly and returns nil. If the
// engine fails, it stops the server immediately and returns the error.
func (m *Manager) Run(ctx context.Context, l net.Listener) error {
	server := &http.Server{Handler: m, ReadTimeout: 5 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 4 << 10}
	go server.Serve(acceptTLS(l, m.cfg.Password)) //nolint:errcheck // ends with Close
	defer server.Close()
	err := m.obey(ctx)
	m.stopBackups()
	if ctx.Err() != nil {
		m.engine.Stop(context.WithoutCancel(ctx)) // the stop grace period limits this
		return nil
	}
	m.publish(holdfast.MemberStatus{State: holdfast.MemberFailed, Detail: err.Error()})
	now, cancel := context.WithCancel(ctx)
	cancel()
	m.engine.Stop(now)
	select {
	case <-ctx.Done():
	case <-time.After(failedLinger):
	}
	return err
}

// obey runs one task at a time, and replaces it when the orders change.
func (m *Manager) obey(ctx context.Context) error {
	seen, err := m.loadEpoch()
	if err != nil {
		return err
	}
	m.publish(holdfast.MemberStatus{State: holdfast.MemberStarting, Epoch: seen}) // a restored cluster state may not know this epoch
	var current Orders
	var done chan error // nil while no task runs
	cancel := func() {}
	finish := func() (err error) {
		if cancel(); done != nil {
			err, done = <-done, nil
		}
		if errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}
	defer finish() //nolint:errcheck // the manager is ending already
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-done:
			if done = nil; err != nil {
				return err
			}
		case <-m.ordered:
			m.mu.Lock()
			next := m.orders
			m.mu.Unlock()
			if next.Epoch < seen || sameTask(current, next) {
				continue
			}
			if err := finish(); err != nil {
				return err
			}
			if next.Epoch > seen {
				if err := m.saveEpoch(next.Epoch); err != nil {
					return err
				}
			}
			if current, seen = next, next.Epoch; next.Role != Lead {
				m.stopBackups()
			}
			done, cancel = m.start(ctx, next)
		}
	}
}

// sameTask reports whether the task for a also carries out b. A standby's does not depend on the epoch, so that a change
// elsewhere does not interrupt a clone. Nor does the creation of a database.
func sameTask(a, b Orders) bool {
	if a.Role == Follow {
		a.Epoch = b.Epoch
	}
	if a.Role == Lead && a.SystemID == "" {
		a.Members = b.Members
	}
	return reflect.DeepEqual(a, b)
}

func (m *Manager) start(ctx context.Context, o Orders) (chan error, context.CancelFunc) {
	m.log.Info("new orders", "epoch", o.Epoch, "role", o.Role, "timeline", o.Timeline)
	ctx, cancel := context.WithCancel(ctx)
	done, monitor := make(chan error, 1), monitor{m, o.Epoch}
	go func() {
		var err error
		switch o.Role {
		case Lead:
			err = m.engine.Lead(ctx, o, monitor)
		case Follow:
			err = m.engine.Follow(ctx, o, monitor)
		case Seal:
			err = m.engine.Seal(ctx, o, monitor)
		case Demote:
			limited, stop := context.WithTimeout(ctx, demoteTimeout)
			defer stop()
			m.engine.Demote(limited)
			monitor.Report(holdfast.MemberStatus{State: holdfast.MemberDemoted})
		case Wait:
			monitor.Report(holdfast.MemberStatus{State: holdfast.MemberStarting, Detail: "waiting for the primary"})
		default:
			err = fmt.Errorf("unknown role %q: restart the replica to run the current version of Holdfast", o.Role)
		}
		if ctx.Err() != nil { // cancellation surfaces as many different errors
			err = ctx.Err()
		}
		done <- err
	}()
	return done, cancel
}

// savedEpoch is the newest epoch that the member has acted on. It keeps the promise of a seal across restarts.
type savedEpoch struct {
	ID    string `json:"id"`
	Epoch uint64 `json:"epoch"`
}

func (m *Manager) loadEpoch() (uint64, error) {
	var saved savedEpoch
	if err := LoadState(m.epochFile, &saved); err != nil || saved.ID != m.cfg.ID {
		return 0, err
	}
	return saved.Epoch, nil
}

func (m *Manager) saveEpoch(epoch uint64) error {
	return SaveState(m.epochFile, savedEpoch{m.cfg.ID, epoch})
}

// LoadState decodes the file at path into v. It leaves v unchanged if the file does not exist.
func LoadState(path string, v any) error {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(text, v)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// SaveState durably replaces the file at path with v.
func SaveState(path string, v any) error {
	text, err := json.Marshal(v)
	if err == nil {
		err = durable.WriteMode(path, text, 0o644) // the container's user may change with an update
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// monitor implements Monitor for the task of one epoch.
type monitor struct {
	manager *Manager
	epoch   uint64
}

func (t monitor) Report(st holdfast.MemberStatus) {
	st.Epoch = t.epoch
	if t.manager.publish(st); st.State == holdfast.MemberPrimary {
		t.manager.startBackups()
	}
}

func (t monitor) Leased() bool {
	t.manager.mu.Lock()
	defer t.manager.mu.Unlock()
	return time.Since(t.manager.leasedAt) < leaseGrace
}

// publish replaces the part of the status that the engine reports.
func (m *Manager) publish(next holdfast.MemberStatus) {
	m.update(func(st *holdfast.MemberStatus) {
		next.Backup = st.Backup
		*st = next
	})
}

func (m *Manager) update(change func(*holdfast.MemberStatus)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	was, st := m.latest.Status, m.latest.Status
	if change(&st); reflect.DeepEqual(was, st) {
		return
	}
	if was.State != st.State || was.Detail != st.Detail {
		m.log.Info(string(st.State), "detail", st.Detail)
	}
	m.latest = syncResponse{m.latest.Sequence + 1, st}
	close(m.reported)
	m.reported = make(chan struct{})
}

// ServeHTTP takes the agent's orders, and responds with the status once it differs from what the agent has, or after pollTimeout.
func (m *Manager) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token(m.cfg.Password))) != 1 {
		http.Error(w, "wrong token", http.StatusUnauthorized)
		return
	}
	if peers, ok := m.engine.(http.Handler); ok && strings.HasPrefix(r.URL.Path, PeerPath) {
		peers.ServeHTTP(w, r)
		return
	}
	if strings.HasPrefix(r.URL.Path, BackupPath) {
		m.serveBackup(w, r)
		return
	}
	var req syncRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMessage)).Decode(&req); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if req.Node != "" && req.Node != m.cfg.Node {
		http.Error(w, "this is another member", http.StatusMisdirectedRequest)
		return
	}
	if unchanged := m.accept(req); unchanged != nil {
		select {
		case <-unchanged:
		case <-r.Context().Done():
		case <-time.After(pause.Aligned(pollTimeout)):
		}
	}
	m.mu.Lock()
	latest := m.latest
	m.mu.Unlock()
	json.NewEncoder(w).Encode(latest) //nolint:errcheck // the agent asks again
}

// accept stores req. If the agent already has the latest status, it returns a channel that is closed by the next one.
func (m *Manager) accept(req syncRequest) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if req.Leased {
		m.leasedAt = time.Now()
	}
	if req.Orders.Epoch >= m.orders.Epoch {
		m.orders = req.Orders
		select {
		case m.ordered <- struct{}{}:
		default:
		}
	}
	if req.Seen != m.latest.Sequence {
		return nil
	}
	return m.reported
}
