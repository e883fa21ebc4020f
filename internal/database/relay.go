package database

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rootsFile is where Debian and Ubuntu keep the trusted certificates.
const rootsFile = "/etc/ssl/certs/ca-certificates.crt"

// ConfigFor returns the settings of the member of db on node. command would start the server without Holdfast.
func ConfigFor(db *holdfast.Database, spec *holdfast.Spec, node string, command []string) Config {
	c := Config{Engine: db.Engine, ID: db.ID, Node: node, Password: db.Password, DataDir: spec.Database.DataDir, Command: command}
	if backup := spec.Database.Backup; backup != nil {
		data, _ := spec.DataMount()
		c.Backup = &BackupConfig{
			BackupSpec: *backup, Folder: db.App + "." + db.Service, Subdir: path.Join(".", data.Subpath, strings.TrimPrefix(c.DataDir, data.Target)),
		}
		c.Backup.Roots, _ = os.ReadFile(rootsFile) // without it, the image's own are used
	}
	return c
}

// Assignment is the part of the cluster state that concerns one member.
type Assignment struct {
	Orders      Orders
	Password    string // "" if the service has no database
	Synchronous bool   // a failover can count on this member
}

// AssignmentOf returns the assignment of the member of db on node. source is the address of db.Replica.
func AssignmentOf(db *holdfast.Database, node string, source netip.Addr) Assignment {
	return Assignment{OrdersFor(db, node, source), db.Password, db.Protected && slices.Contains(db.Voters, node)}
}

// Report is a member's status, and whether that makes its replica ready.
type Report struct {
	Status holdfast.MemberStatus
	Ready  bool
}

// Reason describes the status in one line.
func (r Report) Reason() string {
	if detail := cmp.Or(r.Status.Detail, r.Status.Risk); detail != "" {
		return string(r.Status.State) + ": " + detail
	}
	return string(r.Status.State)
}

// Events returns the types and messages of the events that the change from was to r calls for.
func (r Report) Events(was holdfast.MemberStatus) (events []holdfast.Event) {
	if warning := r.Status.Warning; warning != "" && warning != was.Warning {
		events = append(events, holdfast.Event{Type: holdfast.DatabaseWarned, Message: warning})
	}
	if risk := r.Status.Risk; risk != "" && risk != was.Risk {
		consequence := "this standby cannot take part in a failover: "
		if r.Status.State == holdfast.MemberPrimary {
			consequence = "writes to this primary can fail: "
		}
		events = append(events, holdfast.Event{Type: holdfast.DatabaseWarned, Message: consequence + risk})
	}
	if failure := r.Status.Backup.Error; failure != "" && was.Backup.Error == "" {
		events = append(events, holdfast.Event{Type: holdfast.DatabaseBackupFailed, Message: failure})
	}
	return events
}

// Relay carries a member's orders from the cluster state to its manager, and its status back.
type Relay struct {
	Manager netip.Addr
	Node    string // see Client.Node
	// Assignment returns the member's assignment, and the state's revision, as soon as that is above after.
	Assignment func(ctx context.Context, after int64) (Assignment, int64, error)
	// Leased reports whether the member is in touch with the cluster; see Monitor.
	Leased func() bool
	// Excused reports whether a call that began at asked failed because the container was frozen. It may be nil.
	Excused func(asked time.Time) bool
	// A manager is reported as MemberUnresponsive after a silence of Unresponsive, which causes a failover, and as MemberFailed
	// after Failed, unless that is 0.
	Unresponsive, Failed time.Duration
}

const (
	syncTimeout = 2 * time.Second
	// lagInterval limits how often a change of replication lag alone is reported.
	lagInterval = 5 * time.Second
)

// Run calls report with each change of the member's status, until ctx is done.
func (r Relay) Run(ctx context.Context, report func(Report)) {
	client := NewClient(netip.AddrPortFrom(r.Manager, ManagerPort))
	client.Node = r.Node
	defer client.Close()
	var silence time.Duration // excludes time in which this process did not run
	var last Report
	var reported time.Time
	for ctx.Err() == nil {
		asked := time.Now()
		next, err := r.sync(ctx, client)
		switch {
		case errors.Is(err, context.Canceled):
			continue
		case err == nil:
			silence = 0
		case r.Excused != nil && r.Excused(asked):
			_ = pause.For(ctx, 100*time.Millisecond) // the loop checks ctx
			continue
		default:
			_ = pause.For(ctx, min(5*time.Millisecond+silence/10, 200*time.Millisecond))
			if silence += min(time.Since(asked), syncTimeout); silence < r.Unresponsive {
				continue
			}
			next.Status = holdfast.MemberStatus{State: holdfast.MemberUnresponsive, Detail: "its database manager does not respond"}
			if r.Failed > 0 && silence >= r.Failed {
				next.Status.State = holdfast.MemberFailed
			}
		}
		if time.Since(reported) < lagInterval && len(last.Status.Lag) == len(next.Status.Lag) {
			next.Status.Lag = last.Status.Lag
		}
		if !reflect.DeepEqual(last, next) {
			last, reported = next, time.Now()
			report(next)
		}
	}
}

// sync calls the manager once. It returns context.Canceled as soon as the member's assignment changes.
func (r Relay) sync(ctx context.Context, client *Client) (Report, error) {
	given, revision, err := r.Assignment(ctx, -1)
	if err != nil {
		return Report{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	go func() {
		defer cancel()
		for now, err := given, error(nil); err == nil && reflect.DeepEqual(now, given); {
			now, revision, err = r.Assignment(ctx, revision)
		}
	}()
	if given.Password == "" {
		<-ctx.Done()
		return Report{}, context.Canceled
	}
	st, err := client.Sync(ctx, given.Password, given.Orders, r.Leased())
	return Report{st, st.State == holdfast.MemberPrimary || st.State == holdfast.MemberStandby && given.Synchronous && st.Risk == ""}, err
}
