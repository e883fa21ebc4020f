package engine

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"k8s.io/client-go/tools/remotecommand"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// target is a replica and its container.
type target struct {
	*holdfast.Replica
	client.Container
	spec   *holdfast.Spec
	status holdfast.Status
}

func (e *Engine) locate(replica string) (t target, _ error) {
	snap := e.State.Snapshot()
	r, ok := snap.Replicas.Get(replica)
	if !ok {
		return t, holdfast.Errorf(holdfast.ErrNotFound, "no replica %s", replica)
	}
	release, ok := snap.ReleaseOfReplica(r)
	if !ok {
		return t, holdfast.Errorf(holdfast.ErrNotFound, "the release of replica %s is gone", replica)
	}
	if st, ok := snap.Statuses.Get(replica); ok {
		t.status = *st
	}
	t.Replica, t.spec = r, &release.Spec
	t.Container = client.Container{Namespace: render.Label(r.App), Pod: t.status.Pod.Name, Name: render.ContainerName(r.Service)}
	return t, nil
}

// running is like locate, but returns ErrNotFound unless the container runs.
func (e *Engine) running(replica string) (target, error) {
	t, err := e.locate(replica)
	if err == nil && (t.status.State.Before(holdfast.Starting) || t.status.State.Ended()) {
		err = holdfast.Errorf(holdfast.ErrNotFound, "replica %s has no running container", replica)
	}
	return t, err
}

// script runs a script of render.Shell in a container. An exit code other than 0 is returned as ErrInvalid, or ErrNotFound if
// it is about a missing file.
func (e *Engine) script(ctx context.Context, t target, in io.Reader, out io.Writer, script string, args ...string) error {
	var message bytes.Buffer
	code, err := e.exec(ctx, t.Container, render.Shell(script, args...), client.Streams{Stdin: in, Stdout: out, Stderr: limited{&message}})
	if err != nil || code == 0 {
		return err
	}
	text, kind := strings.TrimSpace(message.String()), holdfast.ErrInvalid
	if strings.Contains(text, "No such file") {
		kind = holdfast.ErrNotFound
	}
	return holdfast.Errorf(kind, "replica %s: %s", t.ID, cmp.Or(text, fmt.Sprint("exit code ", code)))
}

// limited keeps the beginning of a container's output.
type limited struct{ *bytes.Buffer }

func (l limited) Write(p []byte) (int, error) {
	l.Buffer.Write(p[:min(len(p), max(1<<10-l.Len(), 0))])
	return len(p), nil
}

// startScript takes a directory, variables, "--" and a command. Its first line is the command's PID, or why it cannot run.
// Kubernetes has no way to set these, or to signal what it has started.
const startScript = `fail() { echo "$1"; exit 127; }
cd "$1" 2>/dev/null || fail "no directory $1"
shift
while [ "$1" != -- ]; do export "$1"; shift; done
shift
case $1 in */*) program=$1 ;; *) program=$($0 which "$1") || fail "execute $1: executable file not found" ;; esac
[ -e "$program" ] || fail "execute $1: no such file or directory"
[ -x "$program" ] && [ ! -d "$program" ] || fail "execute $1: permission denied"
shift
echo $$
exec "$program" "$@"`

// Exec implements server.Processes.
func (e *Engine) Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error) {
	t, err := e.running(replica)
	if err != nil {
		return nil, err
	}
	if spec.Privileged || spec.User != "" && spec.User != t.spec.Process.User {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "on Kubernetes a process has the user and the privileges of its container: use holdfast run for another user")
	}
	held := len(spec.Args) == 0
	if held {
		images := map[string]render.Image{}
		if err := e.resolveImages(ctx, images, t.spec); err != nil {
			return nil, err
		}
		spec.Args = render.Command(t.spec, images[t.spec.Image])
	}
	p := e.connect(ctx, t, render.Shell(startScript, slices.Concat([]string{cmp.Or(spec.WorkingDir, ".")}, spec.Env, []string{"--"}, spec.Args)...), true, spec.TTY)
	if p.held = held; spec.TTY && spec.Rows > 0 {
		_ = p.Resize(spec.Rows, spec.Cols)
	}
	stop := context.AfterFunc(ctx, p.disconnect)
	line, _ := p.stdout.ReadSlice('\n')
	stop()
	text := strings.TrimSpace(string(line))
	if _, err := strconv.ParseUint(text, 10, 32); err == nil {
		p.pid = text
		return p, nil
	}
	p.Close()
	if _, err := p.Wait(); text == "" && err != nil {
		return nil, err
	}
	return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s", cmp.Or(text, "the container did not start the command"))
}

// Attach implements server.Processes.
func (e *Engine) Attach(ctx context.Context, replica string) (container.Exec, error) {
	t, err := e.running(replica)
	if err != nil {
		return nil, err
	}
	return e.connect(ctx, t, nil, t.spec.Process.Stdin, t.spec.Process.TTY), nil
}

// process implements container.Exec.
type process struct {
	engine *Engine
	target target
	pid    string // "" if attached to the main process
	held   bool   // it is the command of a one-off replica, which ends with it

	stdin      io.WriteCloser
	stdout     *bufio.Reader
	stderr     io.Reader
	sizes      chan remotecommand.TerminalSize
	disconnect func()
	closing    sync.Once

	done chan struct{} // closed when code and err are set
	code int
	err  error
}

func (e *Engine) connect(ctx context.Context, t target, command []string, stdin, tty bool) *process {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	p := &process{engine: e, target: t, sizes: make(chan remotecommand.TerminalSize, 16), done: make(chan struct{})}
	in, inWriter := io.Pipe()
	out, outWriter := io.Pipe()
	errOut, errWriter := io.Pipe()
	streams := client.Streams{Stdout: outWriter, Tty: tty}
	if p.stdout = bufio.NewReader(out); stdin {
		p.stdin, streams.Stdin = inWriter, in
	}
	if tty {
		streams.TerminalSizeQueue = p
	} else {
		p.stderr, streams.Stderr = errOut, errWriter
	}
	p.disconnect = func() {
		cancel()
		outWriter.Close()
		errWriter.Close()
		in.Close()
	}
	go func() {
		defer p.disconnect()
		defer close(p.done)
		run := e.exec
		if command == nil { // it attaches
			run = e.Client.Exec
		}
		p.code, p.err = run(ctx, t.Container, command, streams)
	}()
	return p
}

// Next implements remotecommand.TerminalSizeQueue.
func (p *process) Next() *remotecommand.TerminalSize {
	select {
	case size := <-p.sizes:
		return &size
	case <-p.done:
		return nil
	}
}

func (p *process) Stdin() io.WriteCloser { return p.stdin }
func (p *process) Stdout() io.Reader     { return p.stdout }
func (p *process) Stderr() io.Reader     { return p.stderr }

func (p *process) Resize(rows, cols uint16) error {
	select {
	case p.sizes <- remotecommand.TerminalSize{Width: cols, Height: rows}:
	case <-p.done:
	}
	return nil
}

// signalTimeout limits a signal that no request is waiting for.
const signalTimeout = 10 * time.Second

func (p *process) Signal(sig syscall.Signal) error {
	ctx, cancel := context.WithTimeout(context.Background(), signalTimeout)
	defer cancel()
	if p.pid == "" {
		return p.engine.Signal(ctx, p.target.ID, sig)
	}
	return p.engine.script(ctx, p.target, nil, nil, `kill -"$1" "$2"`, strconv.Itoa(int(sig)), p.pid)
}

func (p *process) Wait() (int, error) {
	<-p.done
	return p.code, p.err
}

func (p *process) Close() (err error) {
	p.closing.Do(func() {
		select {
		case <-p.done:
		default:
			if p.pid != "" {
				err = p.Signal(syscall.SIGKILL)
			}
		}
		if p.disconnect(); p.held {
			ctx, cancel := context.WithTimeout(context.Background(), signalTimeout)
			defer cancel()
			_ = p.engine.Signal(ctx, p.target.ID, syscall.SIGTERM) // the replica is removed anyway
		}
	})
	return err
}

// mainScript signals the main process of a pod whose first process is the pause container. It is the oldest without a parent.
const mainScript = `kill -"$1" $($0 cat /proc/[0-9]*/status 2>/dev/null |
  $0 awk '$1 == "Pid:" {pid = $2} $1 == "PPid:" && $2 == 0 && pid > 1 && (!main || pid < main) {main = pid} END {print main}')`

// Signal implements server.Processes. Nothing in a container can kill its first process, so SIGKILL deletes the pod with the
// shortest grace period instead, unless the service has init.
func (e *Engine) Signal(ctx context.Context, replica string, sig syscall.Signal) error {
	t, err := e.running(replica)
	if err != nil {
		return err
	}
	script, first := mainScript, !t.spec.Process.Init && t.spec.Database == nil
	switch hostPID := t.spec.Security.PID == "host"; {
	case sig == syscall.SIGKILL && (first || hostPID):
		return e.Client.Delete(ctx, client.Ref{Kind: "Pod", Namespace: t.Namespace, Name: t.Pod}, t.status.Pod.UID, new(int64(1)))
	case hostPID || sig == syscall.SIGSTOP && first:
		return holdfast.Errorf(holdfast.ErrUnsupported, "on Kubernetes, replica %s can get this signal only with init: true, and without pid: host", replica)
	case first:
		script = `kill -"$1" 1`
	}
	// The end of the container also ends the script, so its exit code says nothing.
	var message bytes.Buffer
	_, err = e.Client.Exec(ctx, t.Container, render.Shell(script, strconv.Itoa(int(sig))), client.Streams{Stderr: limited{&message}})
	if err == nil && message.Len() > 0 {
		err = holdfast.Errorf(holdfast.ErrInvalid, "replica %s: %s", replica, strings.TrimSpace(message.String()))
	}
	return err
}

// Stats implements server.Processes.
func (e *Engine) Stats(context.Context, string) (container.Stats, error) {
	return container.Stats{}, holdfast.Errorf(holdfast.ErrUnsupported, "Holdfast does not measure pods: use kubectl top")
}

// Dial implements server.Processes.
func (e *Engine) Dial(ctx context.Context, replica string, port uint16) (net.Conn, error) {
	t, err := e.running(replica)
	if err != nil {
		return nil, err
	}
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", netip.AddrPortFrom(t.Addresses[mirror.AddressKey], port).String())
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "connect to port %d of %s: %w", port, replica, err)
	}
	return conn, nil
}

// CopyFrom implements server.Copier, with the rights of the container's user.
func (e *Engine) CopyFrom(ctx context.Context, replica, name string, w io.Writer) error {
	t, err := e.running(replica)
	if err != nil {
		return err
	}
	dir, base := path.Split(path.Clean("/" + name))
	return e.script(ctx, t, nil, w, `$0 stat "$1$2" >/dev/null; exec $0 tar -c -C "$1" -- "$2"`, dir, cmp.Or(base, "."))
}

// CopyTo implements server.Copier, with the rights of the container's user.
func (e *Engine) CopyTo(ctx context.Context, replica, dir string, r io.Reader) error {
	t, err := e.running(replica)
	if err != nil {
		return err
	}
	return e.script(ctx, t, r, nil, `exec $0 tar -x -C "$1"`, path.Clean("/"+dir))
}
