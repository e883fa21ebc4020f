package postgres

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// tool returns a command that runs one of PostgreSQL's programs as the server's user, without the container's client settings.
func (e *Engine) tool(ctx context.Context, name string, args ...string) *exec.Cmd {
	return e.Tool(ctx, e.serverEnv(), name, args...)
}

// serverEnv returns the container's environment without libpq's variables, which would override the replication settings.
func (e *Engine) serverEnv() []string {
	env := slices.DeleteFunc(slices.Clone(e.Env), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasPrefix(name, "PGSSL") || slices.Contains([]string{"PGPASSWORD", "PGSERVICE", "PGOPTIONS", "PGHOSTADDR", "PGTARGETSESSIONATTRS"}, name)
	})
	return append(env, "PGDATA="+e.DataDir)
}

// output runs a tool and returns its standard output.
func (e *Engine) output(ctx context.Context, name string, args ...string) (string, error) {
	return e.Capture(e.tool(ctx, name, args...))
}

// controlData returns the output of pg_controldata by label.
func (e *Engine) controlData(ctx context.Context) (map[string]string, error) {
	out, err := e.output(ctx, "pg_controldata", "--pgdata", e.DataDir)
	fields := map[string]string{}
	for line := range strings.Lines(out) {
		label, value, _ := strings.Cut(line, ":")
		fields[label] = strings.TrimSpace(value)
	}
	return fields, err
}

const pidFile = "postmaster.pid"

// startServer runs the container's own command with more arguments.
func (e *Engine) startServer(env []string, args ...string) error {
	if err := e.removeLock(); err != nil {
		return err
	}
	return e.StartServer(env, args...)
}

// removeLock removes the lock file of a server in an earlier container, whose process ID may belong to any process in this one.
func (e *Engine) removeLock() error {
	if e.killed {
		return errors.New("the server hung and was killed")
	}
	if err := e.Data.Remove(pidFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// lockFile returns the lines of postmaster.pid that say who the server is, where it listens and whether it is ready.
func (e *Engine) lockFile() (pid int, listens, status string) {
	text, _ := e.Data.ReadFile(pidFile) // absent or partial while the server starts
	lines := append(strings.Split(string(text), "\n"), make([]string, 8)...)
	pid, _ = strconv.Atoi(lines[0])
	return pid, lines[5], strings.TrimSpace(lines[7])
}

// killAfter is how long an immediate shutdown may take.
const killAfter = 2 * time.Second

// Demote implements database.Engine. A clean shutdown sends the whole log to the standbys.
func (e *Engine) Demote(ctx context.Context) { e.Stop(ctx) }

// Stop implements database.Engine.
func (e *Engine) Stop(ctx context.Context) {
	e.disconnect()
	p := e.Server
	if p == nil {
		return
	}
	defer func() {
		e.Server, e.standby, e.served = nil, false, false
		e.removeSlots()
	}()
	signal := func(sig syscall.Signal) {
		if !p.Exited() {
			pid, _, _ := e.lockFile()
			_ = syscall.Kill(cmp.Or(max(pid, 0), -p.PID()), sig) // it may just have exited
		}
	}
	for ctx.Err() == nil { // repeat, because the entrypoint may be between two programs
		signal(syscall.SIGINT)
		select {
		case <-p.Done:
			return
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	signal(syscall.SIGQUIT)
	select {
	case <-p.Done:
	case <-time.After(killAfter):
		e.killed = true
		signal(syscall.SIGKILL)
		p.Kill()
	}
}

// removeSlots deletes the stopped server's replication slots for members, which create them again. If the data next runs without
// Holdfast, they would retain the log until the disk is full.
func (e *Engine) removeSlots() {
	names, _ := e.Entries("pg_replslot") // absent before the database is created
	for _, name := range names {
		if !slotName.MatchString(name) || e.killed {
			continue
		}
		doomed := "pg_replslot/" + name + ".tmp" // the server deletes this if a crash leaves it
		err := e.Data.Rename("pg_replslot/"+name, doomed)
		if err == nil {
			err = e.SyncDir("pg_replslot")
		}
		if err == nil {
			err = e.Data.RemoveAll(doomed)
		}
		if err != nil {
			e.Log.Warn("remove replication slot", "slot", name, "err", err)
		}
	}
}

// stopNow shuts the server down without a checkpoint, and without waiting for clients or standbys.
func (e *Engine) stopNow() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	e.Stop(ctx)
}
