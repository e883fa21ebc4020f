// Package driver has what the implementations of database.Engine share: a data directory that survives a power cut at any
// point, the server's and tools' processes, and retries.
package driver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Intervals.
const (
	FastPoll = 10 * time.Millisecond  // while clients wait
	SlowPoll = 500 * time.Millisecond // otherwise
	// HangTimeout is how long a server may take for a trivial request before it counts as unresponsive.
	HangTimeout = 10 * time.Second
)

// Backoff returns the polling interval for a wait that began at begun. It grows from FastPoll to SlowPoll.
func Backoff(begun time.Time) time.Duration { return min(FastPoll+time.Since(begun)/20, SlowPoll) }

// Loopback is the address at which a manager reaches its own server.
const Loopback = "127.0.0.1"

// Config configures an engine.
type Config struct {
	database.Config
	StateDir string   // survives the container
	RunDir   string   // does not
	Env      []string // of the container
	Output   io.Writer
	Log      *slog.Logger
}

// Base is embedded by each engine. It is not safe for concurrent use, except where a method says so.
type Base struct {
	Config
	Owner  *syscall.Credential // the server's user; nil if that is this process's
	Data   *os.Root            // the data directory, which the server's user may fill with symbolic links
	State  State
	Server *Process // nil if stopped
	Port   uint16   // on which the server listens

	warnings   map[string]warning // by topic
	risks      map[string]string  // by topic
	replay     replay
	fullChecks int           // consecutive calls of NoteSpace that found the disk full
	unanswered time.Duration // see Request
	maintained time.Time
}

// Inspect checks that the image has the given programs, and looks up the server's user if this process is root.
func (b *Base) Inspect(owner string, programs ...string) (err error) {
	for _, name := range programs {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("the image has no %s on its PATH: database: %s needs an image like the official one", name, b.Engine)
		}
	}
	if os.Geteuid() == 0 {
		b.Owner, err = credential(owner)
	}
	return err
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

// ServerArgs returns the arguments that a container's command passes to the server, whose program has one of the given names.
func ServerArgs(command []string, names ...string) ([]string, error) {
	isFlag := func(arg string) bool { return strings.HasPrefix(arg, "-") }
	flags := slices.IndexFunc(command, isFlag)
	for i, arg := range command {
		if slices.Contains(names, filepath.Base(arg)) && !strings.Contains(arg, " ") && (i+1 == len(command) || isFlag(command[i+1])) {
			return command[i+1:], nil
		}
	}
	if flags == 1 && !slices.Contains([]string{"sh", "bash"}, filepath.Base(command[0])) { // the entrypoint adds the name
		return command[1:], nil
	}
	return nil, fmt.Errorf("the command must be %s and its options, without a shell; it starts with %s", names[0], command[0])
}

// CheckVersion returns an error if data has a major version, and it is not the image's.
func (b *Base) CheckVersion(data, image string) error {
	if data == "" || data == image {
		return nil
	}
	return fmt.Errorf("the data is from %s %s, and the image has version %s: use an image of version %[2]s, or dump and restore into a new volume", b.Engine, data, image)
}

// Report publishes a status with the current warnings and port, and for a standby or primary its risk.
func (b *Base) Report(m database.Monitor, st holdfast.MemberStatus) {
	st.Warning, st.Port = b.warningsAt(time.Now()), b.Port
	switch st.State {
	case holdfast.MemberStandby:
		st.Risk = b.risk()
	case holdfast.MemberPrimary:
		st.Risk = b.primaryRisk()
	}
	m.Report(st)
}

// ReportEmpty reports that the member has no usable data, and waits for other orders.
func (b *Base) ReportEmpty(ctx context.Context, m database.Monitor) error {
	b.Report(m, holdfast.MemberStatus{State: holdfast.MemberEmpty, Detail: "its volume has no complete copy of the database"})
	<-ctx.Done()
	return ctx.Err()
}

// Request limits a request to the local server to HangTimeout, and returns the function to call after it. Time spent on
// requests that new orders canceled counts too, so that they do not delay the detection of a hang.
func (b *Base) Request(ctx context.Context) (_ context.Context, done func()) {
	begun := time.Now()
	limited, cancel := context.WithTimeout(ctx, max(HangTimeout-b.unanswered, time.Second))
	return limited, func() {
		if cancel(); ctx.Err() != nil {
			b.unanswered += time.Since(begun)
		} else {
			b.unanswered = 0
		}
	}
}

// MaintenanceDue reports true at most every two seconds.
func (b *Base) MaintenanceDue() bool {
	due := time.Since(b.maintained) >= 4*SlowPoll
	if due {
		b.maintained = time.Now()
	}
	return due
}

// ErrFenced ends a primary that may have been replaced. A replaced primary cannot commit anyway, but its local clients would
// wait forever and read stale data.
var ErrFenced = Fatal(errors.New("fenced: the node has lost its lease, and no standby replies"))

type fatal struct{ error }

func (f fatal) Unwrap() error { return f.error }

// Fatal marks an error that repeating the operation in this container will not fix. It returns nil for nil.
func Fatal(err error) error {
	if err == nil {
		return nil
	}
	return fatal{err}
}

// IsFatal reports whether err is marked by Fatal.
func IsFatal(err error) bool { return errors.As(err, new(fatal)) }

type expensive struct{ error }

func (x expensive) Unwrap() error { return x.error }

// Expensive marks the failure of an attempt that burdens the primary, so that Retry repeats it less often.
func Expensive(err error) error { return expensive{err} }

// Retry repeats task until it succeeds, ctx is done, the server exits, or task fails fatally. It reports each other failure
// as the given state, except that a timeout while starting is reported as MemberUnresponsive.
func (b *Base) Retry(ctx context.Context, m database.Monitor, state holdfast.MemberState, task func() error) error {
	for wait := FastPoll; ; wait = min(wait+wait/4, 15*time.Second) {
		begun := time.Now()
		err := task()
		if err == nil || ctx.Err() != nil || IsFatal(err) {
			return err
		}
		if err := b.Alive(); err != nil {
			return err
		}
		if time.Since(begun) > time.Minute {
			wait = FastPoll
		}
		st := holdfast.MemberStatus{State: state, Detail: err.Error()}
		if IsTimeout(err) && state == holdfast.MemberStarting {
			st.State = holdfast.MemberUnresponsive
		}
		b.Report(m, st)
		limit := time.Second
		if errors.As(err, new(expensive)) {
			wait, limit = max(2*wait, time.Second), 30*time.Second
		}
		if err := pause.For(ctx, min(wait, limit)); err != nil {
			return err
		}
	}
}

// IsTimeout reports whether err results from a deadline.
func IsTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

// Number parses a decimal number that a server printed. Anything else, such as NULL, is 0.
func Number(text string) uint64 {
	n, _ := strconv.ParseUint(text, 10, 64)
	return n
}
