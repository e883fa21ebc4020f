package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// process is a running server or tool.
type process struct {
	cmd    *exec.Cmd
	output *tail
	done   chan struct{}
	err    error // valid once done is closed
}

// launch starts cmd and copies its output to the container's log.
func (e *Engine) launch(cmd *exec.Cmd) (*process, error) {
	p := &process{cmd: cmd, output: &tail{}, done: make(chan struct{})}
	cmd.Stderr = io.MultiWriter(p.output, e.cfg.Output)
	if cmd.Stdout == nil {
		cmd.Stdout = cmd.Stderr
	}
	cmd.WaitDelay = time.Second // children may keep the output open
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// failure describes the exit of p.
func (p *process) failure(name string) error {
	if p.cmd.ProcessState != nil && !p.cmd.ProcessState.Exited() { // its output does not say why
		return fmt.Errorf("%s ended (%w)", name, p.err)
	}
	how := "exited"
	if p.err != nil {
		how += " (" + p.err.Error() + ")"
	}
	return fmt.Errorf("%s %s: %s", name, how, p.output.cause())
}

// tail keeps the end of a process's output.
type tail struct {
	mu   sync.Mutex
	text []byte
}

func (t *tail) Write(p []byte) (int, error) {
	const keep = 4 << 10
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.text = append(t.text, p...); len(t.text) > 2*keep {
		t.text = bytes.Clone(t.text[len(t.text)-keep:])
	}
	return len(p), nil
}

func (t *tail) lines() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.FieldsFunc(string(t.text), func(r rune) bool { return r == '\n' || r == '\r' })
}

func (t *tail) last() string {
	if lines := t.lines(); len(lines) > 0 {
		return strings.TrimSpace(lines[len(lines)-1])
	}
	return "no output"
}

var errorLine = regexp.MustCompile(`(?i)\b(PANIC|FATAL|ERROR): .*`)

// cause returns the last error message, or else the last line. A server's refusals of clients are not its cause of death.
func (t *tail) cause() string {
	for _, line := range slices.Backward(t.lines()) {
		if found := errorLine.FindString(line); found != "" && !strings.Contains(line, "the database system is") {
			return found
		}
	}
	return t.last()
}

// tool returns a command that runs one of PostgreSQL's programs as the server's user, without the container's client settings.
func (e *Engine) tool(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(e.serverEnv(), "LC_MESSAGES=C", "LANGUAGE=en", "HOME="+e.cfg.RunDir) // libpq gives up on TLS if it cannot read its home
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: e.owner, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // pg_basebackup forks
	return cmd
}

// serverEnv returns the container's environment without libpq's variables, which would override the replication settings.
func (e *Engine) serverEnv() []string {
	env := slices.DeleteFunc(slices.Clone(e.cfg.Env), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasPrefix(name, "PGSSL") || slices.Contains([]string{"PGPASSWORD", "PGSERVICE", "PGOPTIONS", "PGHOSTADDR", "PGTARGETSESSIONATTRS"}, name)
	})
	return append(env, "PGDATA="+e.cfg.DataDir)
}

// output runs a tool and returns its standard output.
func (e *Engine) output(ctx context.Context, name string, args ...string) (string, error) {
	var out strings.Builder
	cmd := e.tool(ctx, name, args...)
	cmd.Stdout = &out
	err := e.runTool(cmd, func(string) {})
	return strings.TrimSpace(out.String()), err
}

// runTool runs a tool to its end, and passes its last line to progress every two seconds.
func (e *Engine) runTool(cmd *exec.Cmd, progress func(line string)) error {
	p, err := e.launch(cmd)
	if err != nil {
		return fmt.Errorf("run %s: %w", cmd.Args[0], err)
	}
	for {
		select {
		case <-p.done:
			if p.err != nil {
				return p.failure(cmd.Args[0])
			}
			return nil
		case <-time.After(2 * time.Second):
			progress(p.output.last())
		}
	}
}

// controlData returns the output of pg_controldata by label.
func (e *Engine) controlData(ctx context.Context) (map[string]string, error) {
	out, err := e.output(ctx, "pg_controldata", "--pgdata", e.cfg.DataDir)
	fields := map[string]string{}
	for line := range strings.Lines(out) {
		label, value, _ := strings.Cut(line, ":")
		fields[label] = strings.TrimSpace(value)
	}
	return fields, err
}

const pidFile = "postmaster.pid"

// startServer runs the container's own command with more arguments.
func (e *Engine) startServer(env []string, args ...string) (err error) {
	if err := e.removeLock(); err != nil {
		return err
	}
	cmd := exec.Command(e.cfg.Command[0], slices.Concat(e.cfg.Command[1:], args)...)
	cmd.Env, cmd.SysProcAttr = env, &syscall.SysProcAttr{Setpgid: true}
	if e.server, err = e.launch(cmd); err != nil {
		return fmt.Errorf("start the server: %w", err)
	}
	return nil
}

// removeLock removes the lock file of a server in an earlier container, whose process ID may belong to any process in this one.
func (e *Engine) removeLock() error {
	if e.killed {
		return errors.New("the server hung and was killed")
	}
	if err := e.data.Remove(pidFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// lockFile returns the lines of postmaster.pid that say who the server is, where it listens and whether it is ready.
func (e *Engine) lockFile() (pid int, listens, status string) {
	text, _ := e.data.ReadFile(pidFile) // absent or partial while the server starts
	lines := append(strings.Split(string(text), "\n"), make([]string, 8)...)
	pid, _ = strconv.Atoi(lines[0])
	return pid, lines[5], strings.TrimSpace(lines[7])
}

// alive returns an error if the server has exited.
func (e *Engine) alive() error {
	if e.server == nil || !e.server.exited() {
		return nil
	}
	return fatal{e.server.failure("the server")}
}

// fatal marks an error that repeating the operation in this container will not fix.
type fatal struct{ error }

func (f fatal) Unwrap() error { return f.error }

func isFatal(err error) bool { return errors.As(err, new(fatal)) }

// killAfter is how long an immediate shutdown may take.
const killAfter = 2 * time.Second

// Stop implements database.Engine.
func (e *Engine) Stop(ctx context.Context) {
	e.disconnect()
	p := e.server
	if p == nil {
		return
	}
	defer func() {
		e.server, e.standby, e.served = nil, false, false
		e.removeSlots()
	}()
	signal := func(sig syscall.Signal) {
		if !p.exited() {
			pid, _, _ := e.lockFile()
			_ = syscall.Kill(cmp.Or(max(pid, 0), -p.cmd.Process.Pid), sig) // it may just have exited
		}
	}
	for ctx.Err() == nil { // repeat, because the entrypoint may be between two programs
		signal(syscall.SIGINT)
		select {
		case <-p.done:
			return
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	signal(syscall.SIGQUIT)
	select {
	case <-p.done:
	case <-time.After(killAfter):
		e.killed = true
		signal(syscall.SIGKILL)
		_ = p.cmd.Process.Signal(os.Kill)
		<-p.done
	}
}

// removeSlots deletes the stopped server's replication slots for members, which create them again. If the data next runs without
// Holdfast, they would retain the log until the disk is full.
func (e *Engine) removeSlots() {
	names, _ := e.entries("pg_replslot") // absent before the database is created
	for _, name := range names {
		if !slotName.MatchString(name) || e.killed {
			continue
		}
		doomed := "pg_replslot/" + name + ".tmp" // the server deletes this if a crash leaves it
		err := e.data.Rename("pg_replslot/"+name, doomed)
		if err == nil {
			err = e.syncDir("pg_replslot")
		}
		if err == nil {
			err = e.data.RemoveAll(doomed)
		}
		if err != nil {
			e.cfg.Log.Warn("remove replication slot", "slot", name, "err", err)
		}
	}
}

// stopNow shuts the server down without a checkpoint, and without waiting for clients or standbys.
func (e *Engine) stopNow() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	e.Stop(ctx)
}
