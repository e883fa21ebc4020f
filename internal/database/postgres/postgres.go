// Package postgres implements database.Engine for PostgreSQL 14 and newer, with physical streaming replication.
//
// It expects an image that behaves like the official one: the entrypoint creates a database in an empty $PGDATA and passes
// its arguments to the server, and the server's tools are on PATH. Holdfast's settings are in a tmpfs and include the
// user's, so a primary's data directory also runs without Holdfast.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
)

const (
	account       = database.Account
	oldestVersion = 14
)

// Engine controls one PostgreSQL server.
type Engine struct {
	driver.Base
	prepared bool
	version  string   // major version of the binaries
	args     []string // the user's arguments to the server

	user   userSettings
	local  *pgconn.PgConn
	killed bool // a server had to be killed, so its children may still run

	superusers []string // that could log in when last seen, except account
	forced     bool     // local may come from forceLogin

	standby  bool   // the server runs in recovery
	conninfo string // wanted primary_conninfo
	sync     string // wanted synchronous_standby_names
	unsynced bool   // the server may still be committing without a standby
	served   bool   // the server has been reported as the primary
	stalled  bool   // recovery has stopped short of accepting connections

	marked   atomic.Pointer[mark]
	released atomic.Uint64 // the position of the archiver's slot
}

// New returns an engine. It touches nothing until its first orders.
func New(cfg driver.Config) *Engine { return &Engine{Base: driver.Base{Config: cfg}} }

var versionPattern = regexp.MustCompile(`\(PostgreSQL\) (\d+)`)

// prepare checks the image, and completes an interrupted installation of a clone.
func (e *Engine) prepare(ctx context.Context, o database.Orders) error {
	if !e.prepared {
		if err := e.inspectImage(ctx); err != nil {
			return err
		}
		if err := errors.Join(e.Open(), e.WriteRunFile(passFile, "*:*:*:"+account+":"+e.Password+"\n")); err != nil {
			return err
		}
		if err := database.LoadState(e.superusersPath(), &e.superusers); err != nil {
			return err
		}
		e.prepared = true
	}
	if err := e.CheckVersion(o.Version, e.version); err != nil {
		return err
	}
	return e.Recover()
}

func (e *Engine) inspectImage(ctx context.Context) (err error) {
	if err := e.Inspect("postgres", "postgres", "pg_basebackup", "pg_rewind", "pg_controldata"); err != nil {
		return err
	}
	if e.args, err = driver.ServerArgs(e.Command, "postgres"); err != nil {
		return err
	}
	out, err := e.output(ctx, "postgres", "--version")
	if err != nil {
		return err
	}
	found := versionPattern.FindStringSubmatch(out)
	if found == nil {
		return fmt.Errorf("postgres --version printed %q", out)
	}
	if major, _ := strconv.Atoi(found[1]); major < oldestVersion { // it is a number
		return fmt.Errorf("the image has PostgreSQL %d, and replication needs version %d or newer", major, oldestVersion)
	}
	e.version = found[1]
	return nil
}

// usable reports whether the data directory holds a complete copy of this database.
func (e *Engine) usable() bool {
	return e.Complete() && e.Exists("PG_VERSION") && !e.promotedByHand()
}

// standbyMarker accompanies standbySignal until the manager promotes the server. Any promotion removes standbySignal.
// Operators delete it to accept a promotion by hand, so its name is documented.
const standbyMarker = "holdfast.standby"

var errPromotedByHand = errors.New("it was promoted without Holdfast")

// promotedByHand reports whether the server has left recovery without orders. Its log is then on a timeline whose number means
// nothing: it would outrank logs that have more commits, and a real promotion may get the same number.
func (e *Engine) promotedByHand() bool { return e.Exists(standbyMarker) && e.missing(standbySignal) }

// missing reports whether a file is known not to exist. An I/O error does not show that.
func (e *Engine) missing(name string) bool {
	_, err := e.Data.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

// unmarkStandby allows the server to leave recovery.
func (e *Engine) unmarkStandby() error {
	if err := e.Data.RemoveAll(standbyMarker); err != nil {
		return err
	}
	return e.SyncDir(".")
}

var slotName = regexp.MustCompile(`^holdfast_[a-z0-9]{12}$`)

// memberName returns a member's application_name and replication slot. Node IDs are 12 lower-case letters and digits.
func memberName(node string) string { return "holdfast_" + node }
