// Package mysql implements database.Engine for MariaDB 10.11 and MySQL 8.4 and newer, with semi-synchronous replication and GTIDs.
//
// Three things that PostgreSQL has are built from other parts:
//
//   - A list of synchronous standbys. Any replica that asks for it may acknowledge commits, so each member of Sync gets its own
//     replication account on the primary, and the other standbys share one with which they never ask.
//   - Timelines. Each flavor records them in its GTIDs. A position's offset is the number of transactions.
//   - Rewinding. A member whose log has diverged is cloned again.
//
// It expects an image that behaves like the official ones: the entrypoint creates a database in an empty data directory and
// passes its arguments to the server. Holdfast's settings are arguments, so a primary's data directory also runs without Holdfast.
package mysql

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// flavor is what differs between MariaDB and MySQL.
type flavor interface {
	traits() traits
	// beforeStart prepares the files of the stopped server, and returns its flavor-specific arguments.
	beforeStart() ([]string, error)
	// log describes the transactions in the server's log. It is safe for concurrent use.
	log(ctx context.Context) (transactions, error)

	// attach starts replicating from src. The relay log must have been drained.
	attach(ctx context.Context, src upstream) error
	// drain stops replicating, and applies every complete transaction in the relay log, also after a crash. It returns a
	// brokenError if one cannot be applied. It calls waiting repeatedly while the applier works.
	drain(ctx context.Context, waiting func()) error

	// restrict keeps even privileged clients from writing on a standby.
	restrict(ctx context.Context) error
	// promote lets the manager, but no other client, write on timeline.
	promote(ctx context.Context, timeline uint32) error
	// restartLog comes before promote if the log was reset. Afterwards, no log of an earlier timeline is a prefix of this one.
	restartLog(ctx context.Context, timeline uint32) error
	// mark returns the statements that record timeline in the log, if ordinary transactions do not.
	mark(timeline uint32) []string
	// open lets clients write.
	open(ctx context.Context) error
	// upkeep is the periodic work of an open primary.
	upkeep(ctx context.Context) error
	// freeze waits until no commit is in progress, and then reverts promote and open, and ends the clients' sessions.
	// final means that the server is about to be shut down.
	freeze(ctx context.Context, final bool) error

	// copyLocally makes the new directory dir a data directory with the primary's data, and returns the time of that
	// data. It is safe for concurrent use.
	copyLocally(ctx context.Context, dir string) (time.Time, error)
	// sendClone is the primary's part of a clone. It is safe for concurrent use.
	sendClone(ctx context.Context, w io.Writer) error
	// receiveClone fills driver.CloneDir while the server is stopped. r has what sendClone writes.
	receiveClone(ctx context.Context, src upstream, r io.Reader, progress func(string)) error
	// finishClone runs at the first start of a clone.
	finishClone(ctx context.Context) error
}

// traits are the constants of a flavor.
type traits struct {
	programs []string // that the image must have; the server is first
	oldest   [2]uint64
	// dialect translates statements from MySQL's terms, "source" and "replica".
	dialect *strings.Replacer
	// privileges are those of the replication accounts.
	privileges string
	// engines lists the storage engines whose tables a clone copies, as SQL literals.
	engines string
	// durability are the flavor's additions to the variable of that name.
	durability map[string]string
	// unlogged returns a row while a client is loading data without logging it; "" if the flavor's dumps never do.
	unlogged string
}

// Engine controls one MariaDB or MySQL server.
type Engine struct {
	driver.Base
	flavor
	prepared bool
	version  string            // major version of the binaries, such as 11.4
	args     []string          // the user's arguments to the server
	options  map[string]string // the user's server options, from files and args
	db       *sql.DB           // safe for concurrent use
	peers    *database.Peers

	serverState
	source atomic.Pointer[source] // what standbys get from this member; nil unless it is the primary

	filtered bool // like filteredFile, in case that cannot be written
}

// serverState is what the manager knows about the running server.
type serverState struct {
	started bool // it has accepted a connection
	leading bool // it may be writable
	opened  bool // clients may write
	drained bool // it does not replicate, and has applied all that it received
	suspect bool // a statement timed out, and may yet take effect

	described map[string]string // by account; see remember
	logged    transactions      // when standbyLog last read it
}

// New returns an engine for cfg.Engine. It touches nothing until its first orders.
func New(cfg driver.Config) *Engine {
	e := &Engine{Base: driver.Base{Config: cfg}, peers: database.NewPeers(cfg.Password)}
	if cfg.Engine == holdfast.MariaDB {
		e.flavor = &mariadb{e: e}
	} else {
		e.flavor = oracle{e}
	}
	return e
}

// Files in the data directory.
const (
	idFile      = ".holdfast-id"      // the database's system ID
	standbyFile = ".holdfast-standby" // marks a copy that may be outdated
	systemDB    = "mysql"
)

// prepare checks the image, and completes an interrupted installation of a clone.
func (e *Engine) prepare(ctx context.Context, o database.Orders) error {
	if !e.prepared {
		if err := e.inspectImage(ctx); err != nil {
			return err
		}
		if err := errors.Join(e.Open(), e.writeCredentials()); err != nil {
			return err
		}
		var err error
		if e.db, err = e.connect("tcp", e.address()); err != nil {
			return err
		}
		e.prepared = true
	}
	if err := e.CheckVersion(o.Version, e.version); err != nil {
		return err
	}
	return e.Recover()
}

var versionPattern = regexp.MustCompile(`Ver (\d+)\.(\d+)\.`)

func (e *Engine) inspectImage(ctx context.Context) (err error) {
	t := e.traits()
	if err := e.Inspect("mysql", t.programs...); err != nil {
		return err
	}
	if e.args, err = driver.ServerArgs(e.Command, t.programs[0], "mysqld"); err != nil {
		return err
	}
	out, err := e.Capture(e.Tool(ctx, e.toolEnv(), t.programs[0], "--version"))
	if err != nil {
		return err
	}
	found := versionPattern.FindStringSubmatch(out)
	if found == nil || strings.Contains(out, "MariaDB") != (e.Engine == holdfast.MariaDB) {
		return fmt.Errorf("the service says database: %s, but its server is %s", e.Engine, out)
	}
	if e.version = found[1] + "." + found[2]; slices.Compare([]uint64{driver.Number(found[1]), driver.Number(found[2])}, t.oldest[:]) < 0 {
		return fmt.Errorf("the image has %s %s, and replication needs version %d.%d or newer", e.Engine, e.version, t.oldest[0], t.oldest[1])
	}
	return e.readOptions(ctx)
}

// toolEnv returns the container's environment without the client settings, which would override the manager's.
func (e *Engine) toolEnv() []string {
	return slices.DeleteFunc(slices.Clone(e.Env), func(entry string) bool {
		return strings.HasPrefix(entry, "MYSQL_") || strings.HasPrefix(entry, "MARIADB_")
	})
}

func (e *Engine) address() string { return fmt.Sprint(driver.Loopback, ":", e.Port) }

// usable reports whether the data directory holds a complete copy of this database.
func (e *Engine) usable() bool { return e.Complete() && e.Exists(systemDB) }

// systemID returns the ID of the database in the data directory, or "". It is safe for concurrent use.
func (e *Engine) systemID() string {
	id, _ := e.Data.ReadFile(idFile) // absent until Holdfast first runs the database
	return string(id)
}

// password returns the password for a kind of account. It satisfies the servers' password policies, and fits the 32 characters
// that MySQL allows for replication.
func (e *Engine) password(kind string) string {
	mac := hmac.New(sha256.New, []byte(e.Password))
	mac.Write([]byte("account " + kind))
	return "Hf1-" + hex.EncodeToString(mac.Sum(nil))[:28]
}

// asynchronous stands for all standbys outside Sync in replicationAccount.
const asynchronous = "async"

// replicationAccount returns the account with which node replicates from the primary of timeline. A server that reconnects
// by itself can therefore never follow another primary.
func replicationAccount(timeline uint32, node string) string {
	return fmt.Sprintf("holdfast_%d_%s", timeline, node)
}

var replicationAccounts = regexp.MustCompile(`^holdfast_\d+_[a-z0-9]+$`)
