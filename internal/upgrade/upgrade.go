// Package upgrade replaces the node's executable with another build, and rolls back if the node
// does not become ready with it.
package upgrade

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures upgrades and their trials.
type Config struct {
	DataDir string
	Version string        // of this build
	Timeout time.Duration // how long a new build has to make the node ready
	Log     *slog.Logger
}

// Node describes the running agent.
type Node struct {
	ID, Name string
	Started  time.Time
	State    *store.Store
	Ready    func(context.Context) bool // reports whether all of the node's processes run this build
}

// Upgrader installs new builds on one node.
type Upgrader struct {
	cfg   Config
	node  Node
	trial *Trial // of this build, or the last one that failed

	upgrading   sync.Mutex
	installOnce sync.Once
	installed   chan struct{}
}

// New returns the Upgrader of node. trial is what BeginTrial returned.
func New(cfg Config, node Node, trial *Trial) *Upgrader {
	return &Upgrader{cfg: cfg, node: node, trial: trial, installed: make(chan struct{})}
}

// Installed returns a channel that is closed when another build has replaced the executable.
func (u *Upgrader) Installed() <-chan struct{} { return u.installed }

// API returns the API's view of u. Requests for other nodes go to others, which may be nil.
func (u *Upgrader) API(others *forward.Forwarder) server.Builds { return builds{u, others} }

// ErrInstalled means that another build has replaced the executable. The agent should stop and call
// Exec.
var ErrInstalled = errors.New("a new build was installed")

const (
	maxProgram   = 1 << 30          // bytes
	versionTime  = 10 * time.Second // for a program to print its version
	versionTries = 20
)

// builds implements server.Builds.
type builds struct {
	*Upgrader
	others *forward.Forwarder // nil in the API for other nodes
}

// Build implements server.Builds.
func (b builds) Build(ctx context.Context, node string) (api.Build, error) {
	if node != b.node.ID {
		c, err := b.others.Remote(node)
		if err != nil {
			return api.Build{}, err
		}
		return c.Build(ctx, node)
	}
	sum, err := ownSum()
	if err != nil {
		return api.Build{}, err
	}
	out := api.Build{Version: b.cfg.Version, Sum: sum, Ready: b.node.Ready(ctx), Started: b.node.Started}
	if b.trial.Failed != "" {
		out.Failed = &api.FailedBuild{Sum: b.trial.Sum, Reason: b.trial.Failed}
	}
	return out, nil
}

// Upgrade implements server.Builds.
func (b builds) Upgrade(ctx context.Context, node, sum string, program io.Reader) (api.Build, error) {
	if node != b.node.ID {
		c, err := b.others.Remote(node)
		if err != nil {
			return api.Build{}, err
		}
		return c.Upgrade(ctx, node, sum, program)
	}
	if !b.upgrading.TryLock() {
		return api.Build{}, holdfast.Errorf(holdfast.ErrConflict, "node %s is already being upgraded", b.node.Name)
	}
	defer b.upgrading.Unlock()
	path, err := os.Executable()
	if err != nil {
		return api.Build{}, fmt.Errorf("find the running binary: %w", err)
	}
	next, err := receiveProgram(ctx, path, sum, program)
	if err != nil {
		return api.Build{}, err
	}
	defer os.Remove(next.file)
	own, err := ownSum()
	if err != nil {
		return api.Build{}, err
	}
	switch {
	case sum == own:
		return b.Build(ctx, node)
	case next.version == b.cfg.Version:
		return api.Build{}, holdfast.Errorf(holdfast.ErrConflict, "node %s runs another build of version %s: give each build a unique version", b.node.Name, b.cfg.Version)
	case !skew.Near(next.version, b.cfg.Version):
		return api.Build{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary is version %s, node %s runs %s: they may be at most one minor release apart; upgrade to an intermediate version first", next.version, b.node.Name, b.cfg.Version)
	}
	if n := skew.TooFar(next.version, b.node.State.Snapshot(), b.node.ID); n != nil {
		return api.Build{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary is version %s, and node %s still runs %s: they may be at most one minor release apart; upgrade that node first, or remove it", next.version, n.Name, n.Version)
	}
	if err := (&Trial{Program: path, Sum: sum}).write(b.cfg); err != nil {
		return api.Build{}, err
	}
	if err := next.replace(path); err != nil {
		return api.Build{}, errors.Join(err, os.Remove(b.cfg.trialFile()))
	}
	b.cfg.Log.Info("a new build was installed", "version", next.version, "sum", sum, "path", path)
	b.installOnce.Do(func() { close(b.installed) })
	return api.Build{Version: next.version, Sum: sum, Started: b.node.Started}, nil
}

// program is a received build that is not installed yet.
type program struct {
	file    string
	version string
}

// receiveProgram writes a program to a temporary file next to path, checks its sum, and reads its
// version. On an error it removes the file.
func receiveProgram(ctx context.Context, path, sum string, r io.Reader) (_ program, err error) {
	f, err := os.CreateTemp(filepath.Dir(path), ".holdfast-*")
	if err != nil {
		return program{}, fmt.Errorf("create a temporary file next to %s: %w", path, err)
	}
	defer func() {
		f.Close()
		if err != nil {
			os.Remove(f.Name()) //nolint:errcheck // best effort; err is the one to report
		}
	}()
	hash := sha256.New()
	n, err := io.Copy(io.MultiWriter(f, hash), io.LimitReader(r, maxProgram+1))
	switch got := hex.EncodeToString(hash.Sum(nil)); {
	case err != nil:
		return program{}, fmt.Errorf("receive the binary: %w", err)
	case n > maxProgram:
		return program{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary is larger than %d bytes", maxProgram)
	case got != sum:
		return program{}, holdfast.Errorf(holdfast.ErrInvalid, "the binary has checksum %s, expected %s: it was corrupted in transit", got, sum)
	}
	if err := errors.Join(f.Chmod(0o755), f.Sync(), f.Close()); err != nil {
		return program{}, fmt.Errorf("save the binary: %w", err)
	}
	version, err := versionOf(ctx, f.Name())
	return program{f.Name(), version}, err
}

// versionOf runs a program to learn its version.
func versionOf(ctx context.Context, file string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, versionTime)
	defer cancel()
	for try := 1; ; try++ {
		cmd := exec.CommandContext(ctx, file, "version", "--json", "--socket", "/nonexistent")
		out, err := cmd.Output()
		if errors.Is(err, syscall.ETXTBSY) && try < versionTries { // a concurrently forked child briefly holds the file open
			time.Sleep(10 * time.Millisecond)
			continue
		}
		var said struct{ Client string }
		if err == nil {
			err = json.Unmarshal(out, &said)
		}
		if err != nil || said.Client == "" {
			return "", holdfast.Errorf(holdfast.ErrInvalid, "the file is not a holdfast binary that runs on this machine: it does not report its version (%w)", err)
		}
		return said.Client, nil
	}
}

// previousSuffix is appended to the path of a replaced executable.
const previousSuffix = ".previous"

// replace installs p at path, and keeps the old executable for a rollback.
func (p program) replace(path string) error {
	if err := os.Remove(path + previousSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("back up the previous binary: %w", err)
	}
	if err := os.Link(path, path+previousSuffix); err != nil {
		return fmt.Errorf("back up the previous binary: %w", err)
	}
	if err := os.Rename(p.file, path); err != nil {
		return fmt.Errorf("install the binary: %w", err)
	}
	return durable.SyncDir(filepath.Dir(path))
}

// ownSum returns the SHA-256 of the running executable, even if its file has been replaced.
var ownSum = sync.OnceValues(func() (string, error) {
	f, err := os.Open("/proc/self/exe")
	if err != nil {
		return "", fmt.Errorf("read the running binary: %w", err)
	}
	defer f.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, f); err != nil {
		return "", fmt.Errorf("read the running binary: %w", err)
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
})

// Exec replaces this process with the executable that is now at its path, and adds env to the
// environment. It returns only on failure.
func Exec(env ...string) error {
	path, err := os.Executable()
	if err == nil {
		err = syscall.Exec(path, os.Args, append(os.Environ(), env...))
	}
	return fmt.Errorf("execute the installed binary: %w", err)
}
