package driver

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Process is a running server or tool. It leads its own process group.
type Process struct {
	Done   chan struct{} // closed when it has exited
	cmd    *exec.Cmd
	output *tail
	err    error // valid once Done is closed
}

// Launch starts cmd and copies its output to the container's log. It is safe for concurrent use.
func (b *Base) Launch(cmd *exec.Cmd) (*Process, error) { return launch(cmd, b.Output) }

func launch(cmd *exec.Cmd, log io.Writer) (*Process, error) {
	p := &Process{cmd: cmd, output: &tail{}, Done: make(chan struct{})}
	cmd.Stderr = io.MultiWriter(p.output, log)
	if cmd.Stdout == nil {
		cmd.Stdout = cmd.Stderr
	}
	cmd.WaitDelay = time.Second // children may keep the output open
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		p.err = cmd.Wait()
		close(p.Done)
	}()
	return p, nil
}

// PID returns the ID of p and of its process group.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Exited reports whether p has exited.
func (p *Process) Exited() bool {
	select {
	case <-p.Done:
		return true
	default:
		return false
	}
}

// Kill ends p and its process group, and waits for p.
func (p *Process) Kill() {
	if !p.Exited() {
		_ = syscall.Kill(-p.PID(), syscall.SIGKILL) // it may just have exited
		_ = p.cmd.Process.Kill()                    // it may have left the group
	}
	<-p.Done
}

// Printed reports whether one of the last lines of p's output matches.
func (p *Process) Printed(pattern *regexp.Regexp) bool {
	return slices.ContainsFunc(p.output.lines(), pattern.MatchString)
}

// failure describes the exit of p.
func (p *Process) failure(name string) error {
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

var (
	errorLine = regexp.MustCompile(`(?i)\b(PANIC|FATAL|ERROR): .*|\[ERROR\] .*`)
	// aftermath matches the errors that follow a server's cause of death.
	aftermath = regexp.MustCompile(`the database system is|Aborting$|Unknown/unsupported storage engine|registration as a STORAGE ENGINE|Plugin initialization aborted`)
)

// cause returns the last error message, or else the last line.
func (t *tail) cause() string {
	for _, line := range slices.Backward(t.lines()) {
		if found := errorLine.FindString(line); found != "" && !aftermath.MatchString(line) {
			return found
		}
	}
	return t.last()
}

// Tool returns a command that runs a program as the server's user, in the environment env. It is safe for concurrent use.
func (b *Base) Tool(ctx context.Context, env []string, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = slices.Concat(env, []string{"LC_MESSAGES=C", "LANGUAGE=en", "HOME=" + b.RunDir}) // libpq gives up on TLS if it cannot read its home
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: b.Owner, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // tools fork
	return cmd
}

// Run runs a tool to its end. Every two seconds it passes the last line of output to progress, unless that is nil. It is safe
// for concurrent use.
func (b *Base) Run(cmd *exec.Cmd, progress func(line string)) error {
	return run(cmd, b.Output, progress)
}

// RunQuietly is like Run for a verbose tool, whose output appears only in the error.
func (b *Base) RunQuietly(cmd *exec.Cmd) error { return run(cmd, io.Discard, nil) }

func run(cmd *exec.Cmd, log io.Writer, progress func(line string)) error {
	p, err := launch(cmd, log)
	if err != nil {
		return fmt.Errorf("run %s: %w", cmd.Args[0], err)
	}
	for {
		select {
		case <-p.Done:
			if p.err != nil {
				return p.failure(cmd.Args[0])
			}
			return nil
		case <-time.After(2 * time.Second):
			if progress != nil {
				progress(p.output.last())
			}
		}
	}
}

// Capture runs a tool and returns its standard output.
func (b *Base) Capture(cmd *exec.Cmd) (string, error) {
	var out strings.Builder
	cmd.Stdout = &out
	err := b.Run(cmd, nil)
	return strings.TrimSpace(out.String()), err
}

// StartServer runs the container's own command with more arguments.
func (b *Base) StartServer(env []string, args ...string) (err error) {
	cmd := exec.Command(b.Command[0], slices.Concat(b.Command[1:], args)...)
	cmd.Env, cmd.SysProcAttr = env, &syscall.SysProcAttr{Setpgid: true}
	if b.Server, err = b.Launch(cmd); err != nil {
		return fmt.Errorf("start the server: %w", err)
	}
	return nil
}

// Alive returns a fatal error if the server has exited.
func (b *Base) Alive() error {
	if b.Server == nil || !b.Server.Exited() {
		return nil
	}
	return Fatal(b.Server.failure("the server"))
}

// Sleep waits for d, and returns an error as soon as ctx is done or the server exits.
func (b *Base) Sleep(ctx context.Context, d time.Duration) error {
	if b.Server == nil {
		return pause.For(ctx, d)
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-b.Server.Done:
		return b.Alive()
	case <-time.After(d):
		return nil
	}
}

// Counter counts the bytes that are read through it.
type Counter struct {
	io.Reader
	n atomic.Int64
}

func (c *Counter) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.n.Add(int64(n))
	return n, err
}

// Progress describes the count. It may be called during a Read.
func (c *Counter) Progress() string { return Copied(c.n.Load()) }

// Copied describes the progress of a copy.
func Copied(bytes int64) string { return fmt.Sprintf("copied %d MiB", bytes>>20) }
