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
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
)

const (
	account       = database.Account
	oldestVersion = 14
)

// Config configures an Engine.
type Config struct {
	database.Config
	StateDir string   // survives the container
	RunDir   string   // does not
	Env      []string // of the container
	Output   io.Writer
	Log      *slog.Logger
}

// Engine controls one PostgreSQL server.
type Engine struct {
	cfg      Config
	prepared bool
	owner    *syscall.Credential // the server's user; nil if that is this process's
	version  string              // major version of the binaries
	args     []string            // the user's arguments to the server
	data     *os.Root            // the data directory, which the server's user may fill with symbolic links
	state    state

	user       userSettings
	server     *process // nil if stopped
	local      *pgconn.PgConn
	unanswered time.Duration // see request
	killed     bool          // a server had to be killed, so its children may still run

	standby    bool   // the server runs in recovery
	conninfo   string // wanted primary_conninfo
	sync       string // wanted synchronous_standby_names
	unsynced   bool   // the server may still be committing without a standby
	served     bool   // the server has been reported as the primary
	stalled    bool   // recovery has stopped short of accepting connections
	warning    string
	maintained time.Time // when the settings were last checked
}

// state records what the data directory holds.
type state struct {
	ID       string `json:"id"` // of the database record that the data belongs to
	Step     step   `json:"step,omitempty"`
	Rebuilds int    `json:"rebuilds,omitempty"`
	// Pending is the timeline that a fresh clone or rewind must follow to become consistent; 0 once it is.
	Pending uint32 `json:"pending,omitempty"`
}

// step is an operation that leaves the data directory unusable until it completes.
type step string

const (
	creating   step = "create"
	rewinding  step = "rewind"
	discarding step = "discard" // a complete clone is in cloneDir, and the old data is being deleted
	installing step = "install" // the clone is being moved into place
)

// New returns an engine. It touches nothing until its first orders.
func New(cfg Config) *Engine { return &Engine{cfg: cfg} }

var versionPattern = regexp.MustCompile(`\(PostgreSQL\) (\d+)`)

// prepare checks the image, and completes an interrupted installation of a clone.
func (e *Engine) prepare(ctx context.Context, o database.Orders) error {
	if !e.prepared {
		if err := e.inspectImage(ctx); err != nil {
			return err
		}
		if err := e.openData(); err != nil {
			return err
		}
		e.prepared = true
	}
	if o.Version != "" && o.Version != e.version {
		return errOtherVersion(o.Version, e.version)
	}
	if e.state.Step == discarding || e.state.Step == installing {
		return e.installClone()
	}
	return e.data.RemoveAll(cloneDir)
}

func errOtherVersion(data, image string) error {
	return fmt.Errorf("the data is from PostgreSQL %s, and the image has version %s: use an image of version %[1]s, or dump and restore into a new volume", data, image)
}

func (e *Engine) inspectImage(ctx context.Context) (err error) {
	for _, tool := range []string{"postgres", "pg_basebackup", "pg_rewind", "pg_controldata"} {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("the image has no %s on its PATH: database: postgres needs an image like the official one", tool)
		}
	}
	if e.args, err = serverArgs(e.cfg.Command); err != nil {
		return err
	}
	if os.Geteuid() == 0 {
		if e.owner, err = credential("postgres"); err != nil {
			return err
		}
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

// serverArgs returns the arguments that a container's command passes to the server.
func serverArgs(command []string) ([]string, error) {
	isFlag := func(arg string) bool { return strings.HasPrefix(arg, "-") }
	flags := slices.IndexFunc(command, isFlag)
	for i, arg := range command {
		if filepath.Base(arg) == "postgres" && !strings.Contains(arg, " ") && (i+1 == len(command) || isFlag(command[i+1])) {
			return command[i+1:], nil
		}
	}
	if flags == 1 && !slices.Contains([]string{"sh", "bash"}, filepath.Base(command[0])) { // the entrypoint adds "postgres"
		return command[1:], nil
	}
	return nil, fmt.Errorf("the command must be postgres and its options, without a shell; it starts with %s", command[0])
}

func credential(name string) (*syscall.Credential, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return nil, fmt.Errorf("the image has no user %s: set user to the one that runs the server", name)
	}
	ids, err := u.GroupIds()
	if err != nil {
		return nil, fmt.Errorf("look up the groups of user %s: %w", name, err)
	}
	var numbers []uint32
	for _, id := range append([]string{u.Uid, u.Gid}, ids...) {
		n, err := strconv.ParseUint(id, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("look up user %s: %w", name, err)
		}
		numbers = append(numbers, uint32(n))
	}
	return &syscall.Credential{Uid: numbers[0], Gid: numbers[1], Groups: numbers[2:]}, nil
}

func (e *Engine) openData() (err error) {
	if err := database.LoadState(e.statePath(), &e.state); err != nil {
		return err
	}
	if e.state.ID != e.cfg.ID {
		e.state = state{}
	}
	if err := os.MkdirAll(e.cfg.DataDir, 0o755); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}
	if e.data, err = os.OpenRoot(e.cfg.DataDir); err != nil {
		return err
	}
	if err := errors.Join(e.own(e.data, "."), e.data.Chmod(".", 0o700)); err != nil {
		return fmt.Errorf("give the data directory to the server's user: %w", err)
	}
	return e.writeRunFile(passFile, "*:*:*:"+account+":"+e.cfg.Password+"\n")
}

func (e *Engine) statePath() string { return filepath.Join(e.cfg.StateDir, "postgres.json") }

// save records the state of this database's data directory.
func (e *Engine) save(s state) error {
	s.ID = e.cfg.ID
	if err := database.SaveState(e.statePath(), s); err != nil {
		return err
	}
	e.state = s
	return nil
}

// advance records the step that is in progress, or with "" that it is complete.
func (e *Engine) advance(next step) error {
	s := e.state
	s.Step = next
	return e.save(s)
}

// own gives a file to the server's user.
func (e *Engine) own(dir *os.Root, name string) error {
	if e.owner == nil {
		return nil
	}
	return dir.Lchown(name, int(e.owner.Uid), int(e.owner.Gid))
}

func (e *Engine) exists(name string) bool {
	_, err := e.data.Lstat(name)
	return err == nil
}

// usable reports whether the data directory holds a complete copy of this database.
func (e *Engine) usable() bool {
	return e.state.ID == e.cfg.ID && e.state.Step == "" && e.exists("PG_VERSION")
}

// entries lists a directory below the data directory.
func (e *Engine) entries(dir string) ([]string, error) {
	found, err := fs.ReadDir(e.data.FS(), dir)
	var names []string
	for _, entry := range found {
		if entry.Name() != "lost+found" {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// writeData durably writes a file below the data directory.
func (e *Engine) writeData(name, text string) error {
	f, err := e.data.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, e.own(e.data, name), f.Sync(), f.Close(), e.syncDir(filepath.Dir(name)))
}

func (e *Engine) syncDir(name string) error {
	dir, err := e.data.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// report publishes a state with the current warning.
func (e *Engine) report(m database.Monitor, st holdfast.MemberStatus) {
	st.Warning, st.Port = e.warning, uint16(number(e.user.port))
	m.Report(st)
}

// reportEmpty reports that the member has no usable data, and waits for other orders.
func (e *Engine) reportEmpty(ctx context.Context, m database.Monitor) error {
	e.report(m, holdfast.MemberStatus{State: holdfast.MemberEmpty, Detail: "its volume has no complete copy of the database"})
	<-ctx.Done()
	return ctx.Err()
}

var slotName = regexp.MustCompile(`^holdfast_[a-z0-9]{12}$`)

// memberName returns a member's application_name and replication slot. Node IDs are 12 lower-case letters and digits.
func memberName(node string) string { return "holdfast_" + node }
