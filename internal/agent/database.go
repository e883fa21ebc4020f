package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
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
	program, err := t.agent.manager.install()
	if err != nil {
		return err
	}
	state, err := t.agent.volumes.DatabaseState(db.Volume)
	if err != nil {
		return err
	}
	t.managerConfig, err = json.Marshal(database.Config{
		Engine: db.Engine, ID: db.ID, Node: t.replica.Node, Password: db.Password, DataDir: t.spec.Database.DataDir, Command: t.oci.Process.Args,
		Backup: t.backupConfig(),
	})
	t.oci.Process.Args = []string{database.ProgramPath, database.ManagerCommand}
	t.oci.Mounts = append(t.oci.Mounts,
		specs.Mount{Destination: database.ProgramPath, Type: "bind", Source: program, Options: []string{"bind", "ro", "rprivate", "nosuid", "nodev"}},
		t.bind(state, holdfast.Mount{Type: "volume", Target: database.StatePath}),
		tmpfsMount(holdfast.Mount{Target: database.RunPath, FileMode: 0o777, SizeBytes: 16 << 20}))
	return err
}

// nodeRoots is where Debian and Ubuntu keep the trusted certificates.
const nodeRoots = "/etc/ssl/certs/ca-certificates.crt"

func (t *task) backupConfig() *database.BackupConfig {
	db := t.spec.Database
	if db.Backup == nil {
		return nil
	}
	data, _ := t.spec.DataMount()
	c := &database.BackupConfig{
		BackupSpec: *db.Backup, Folder: t.replica.App + "." + t.replica.Service,
		Subdir: filepath.Join(".", data.Subpath, strings.TrimPrefix(db.DataDir, data.Target)),
	}
	c.Roots, _ = os.ReadFile(nodeRoots) // without it, the image's own are used
	return c
}

// managerProgram is a copy of the agent's binary for containers. They never see the installed one.
type managerProgram struct {
	path string
	mu   sync.Mutex
}

// install updates the copy if necessary, and returns its path. Running containers keep the previous one.
func (p *managerProgram) install() (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return "", err
	}
	defer self.Close()
	want, err := self.Stat()
	if err != nil {
		return "", err
	}
	if has, err := os.Stat(p.path); err == nil && has.Size() == want.Size() && has.ModTime().Equal(want.ModTime()) {
		return p.path, nil
	}
	tmp, err := os.OpenFile(p.path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o700)
	if err != nil {
		return "", err
	}
	_, err = io.Copy(tmp, self)
	if err = errors.Join(err, tmp.Chmod(0o755), tmp.Close(), os.Chtimes(tmp.Name(), time.Time{}, want.ModTime())); err != nil {
		return "", fmt.Errorf("copy the binary to %s: %w", filepath.Dir(p.path), errors.Join(err, os.Remove(tmp.Name())))
	}
	return p.path, durable.Rename(tmp.Name(), p.path)
}

// assignment is the part of the cluster state that concerns one member.
type assignment struct {
	orders      database.Orders
	password    string // "" if the service has no database
	synchronous bool   // a failover can count on this member
}

func (t *task) assignment(snap *store.Snapshot) assignment {
	db := snap.DatabaseOf(t.replica.App, t.replica.Service)
	if db == nil {
		return assignment{}
	}
	var source netip.Addr
	if primary, ok := snap.Replicas.Get(db.Replica); ok {
		for _, a := range byPriority(t.spec.Networks) {
			if source = primary.Addresses[a.Network]; source.IsValid() {
				break
			}
		}
	}
	return assignment{database.OrdersFor(db, t.replica.Node, source), db.Password, db.Protected && slices.Contains(db.Voters, t.replica.Node)}
}

// memberUpdate is a member's status, and whether that makes its replica ready.
type memberUpdate struct {
	status holdfast.MemberStatus
	ready  bool
}

const (
	syncTimeout = 2 * time.Second
	// A manager that is silent for unresponsiveAfter causes a failover. After replaceAfter, its replica is replaced.
	unresponsiveAfter, replaceAfter = 10 * time.Second, 30 * time.Second
	// lagInterval limits how often a change of replication lag alone is written to the store.
	lagInterval = 5 * time.Second
)

// manage relays orders to the replica's manager and its status to updates, until ctx is done.
func (t *task) manage(ctx context.Context, updates chan<- memberUpdate) {
	client := database.NewClient(netip.AddrPortFrom(t.address(), database.ManagerPort))
	defer client.Close()
	var silence time.Duration // excludes time in which this process did not run
	for ctx.Err() == nil {
		asked := time.Now()
		u, err := t.sync(ctx, client)
		switch f := t.agent.freezer; {
		case errors.Is(err, context.Canceled):
			continue
		case err == nil:
			silence = 0
		case f != nil && f.excuses(t.replica.ID, asked):
			_ = pause.For(ctx, 100*time.Millisecond) // the loop checks ctx
			continue
		default:
			_ = pause.For(ctx, min(5*time.Millisecond+silence/10, 200*time.Millisecond))
			if silence += min(time.Since(asked), syncTimeout); silence < unresponsiveAfter {
				continue
			}
			u.status = holdfast.MemberStatus{State: holdfast.MemberUnresponsive, Detail: "its database manager does not respond"}
			if silence >= replaceAfter {
				u.status.State = holdfast.MemberFailed
			}
		}
		select {
		case updates <- u:
		case <-ctx.Done():
		}
	}
}

// sync calls the manager once. It returns context.Canceled as soon as the member's assignment changes.
func (t *task) sync(ctx context.Context, client *database.Client) (memberUpdate, error) {
	snap := t.agent.store.Snapshot()
	given := t.assignment(snap)
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	go func() {
		defer cancel()
		for err := error(nil); err == nil && reflect.DeepEqual(t.assignment(snap), given); {
			snap, err = t.agent.store.Wait(ctx, snap.Revision)
		}
	}()
	if given.password == "" {
		<-ctx.Done()
		return memberUpdate{}, context.Canceled
	}
	st, err := client.Sync(ctx, given.password, given.orders, t.agent.lease == nil || t.agent.lease.Holds())
	ready := st.State == holdfast.MemberPrimary || st.State == holdfast.MemberStandby && given.synchronous
	return memberUpdate{st, ready}, err
}

// handleMember reports a member's status if it has changed.
func (t *task) handleMember(u memberUpdate) {
	was := holdfast.MemberStatus{}
	if t.status.Database != nil {
		was = *t.status.Database
	}
	if t.agent.now().Sub(t.lagReported) < lagInterval && len(was.Lag) == len(u.status.Lag) {
		u.status.Lag = was.Lag
	}
	if reflect.DeepEqual(was, u.status) && u.ready == t.status.Ready {
		return
	}
	t.status.Database, t.lagReported = &u.status, t.agent.now()
	reason := string(u.status.State)
	if u.status.Detail != "" {
		reason += ": " + u.status.Detail
	}
	if u.ready != t.status.Ready {
		t.setReady(u.ready, reason)
	}
	if t.status.Reason = reason; u.ready {
		t.status.Reason = ""
	}
	var events []holdfast.Event
	if u.status.Warning != "" && u.status.Warning != was.Warning {
		events = append(events, t.event(holdfast.DatabaseWarned, u.status.Warning))
	}
	if u.status.Backup.Error != "" && was.Backup.Error == "" {
		events = append(events, t.event(holdfast.DatabaseBackupFailed, u.status.Backup.Error))
	}
	t.agent.reports.put(t.status, events...)
}
