package server

import (
	"context"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeProcesses() {
	const tag = "processes"
	const framed = "Frames in both directions: a one-byte type (0 stdin, 1 stdout, 2 stderr, 3 resize: rows and columns, two bytes each, " +
		"4 signal: one byte, 5 close stdin, 6 exit: four-byte code, 7 error: a problem, 8 input consumed: four-byte count), " +
		"a four-byte big-endian length, and a payload of at most 64 KiB. At most 256 KiB of stdin may be in flight (sent but not yet consumed). " +
		"Exit or error is the last frame."
	handleRaw(s, operation("POST /v1/replicas/{replica}/exec", "exec", tag, "Run a process in a replica"),
		upgrade(api.Protocol, framed), s.exec)
	handle(s, operation("POST /v1/replicas/{replica}/exec/detached", "exec-detached", tag,
		"Run a detached process in a replica; it stops no later than the agent that started it"), s.execDetached)
	handleRaw(s, operation("POST /v1/replicas/{replica}/attach", "attach", tag, "Connect to a replica's standard streams"),
		upgrade(api.Protocol, framed), s.attach)
	handleRaw(s, operation("POST /v1/replicas/{replica}/forward", "forward-port", tag, "Connect to a TCP port inside a replica"),
		upgrade(api.ForwardProtocol, "The TCP connection's bytes, both ways"), s.forward)
}

type execInput struct {
	ReplicaPath
	Body api.ExecSpec
}

func (s *Server) exec(ctx context.Context, in *execInput) (*huma.StreamResponse, error) {
	p, err := s.startExec(ctx, in)
	if err != nil {
		return nil, err
	}
	return upgradedExec(p), nil
}

func (s *Server) startExec(ctx context.Context, in *execInput) (container.Exec, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return nil, err
	}
	if c, what := callerIn(ctx), adminSetting(in.Body); what != "" && c.role != admin {
		return nil, c.needsAdmin("exec with %s", what)
	}
	if len(in.Body.Args) == 0 && !isHeld(specOfReplica(s.cfg.State.Snapshot(), in.Replica)) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "exec without a command")
	}
	p, err := s.cfg.Engine.Exec(ctx, in.Replica, container.ExecSpec(in.Body))
	if err != nil {
		return nil, explainExec(err, in.Replica, in.Body.Args)
	}
	return p, nil
}

func (s *Server) execDetached(ctx context.Context, in *execInput) (none, error) {
	if len(in.Body.Args) == 0 { // a held replica's own command needs an attached client
		return none{}, holdfast.Errorf(holdfast.ErrInvalid, "exec without a command")
	}
	in.Body.TTY = false
	p, err := s.startExec(ctx, in)
	if err != nil {
		return none{}, err
	}
	_ = p.Stdin().Close()
	go func() {
		defer p.Close() // closing earlier would kill the process
		var wg sync.WaitGroup
		for _, out := range []io.Reader{p.Stdout(), p.Stderr()} {
			wg.Go(func() { _, _ = io.Copy(io.Discard, out) })
		}
		wg.Wait()
		code, err := p.Wait()
		s.cfg.Log.Debug("detached process exited", "replica", in.Replica, "command", in.Body.Args[0], "code", code, "err", err)
	}()
	return none{}, nil
}

// isHeld reports whether a replica of spec waits for an exec of its own command.
func isHeld(spec *holdfast.Spec) bool { return spec != nil && spec.OneOff != nil && spec.OneOff.Hold }

// unrunnable lists the kernel and runtime messages that mean a program cannot be executed. The errno is lost on the way
// from the container.
var unrunnable = []struct {
	words string
	kind  error
}{
	{"no such file or directory", api.ErrNoProgram},
	{"executable file not found", api.ErrNoProgram},
	{"not found in $path", api.ErrNoProgram},
	{"permission denied", api.ErrNotExecutable},
	{"exec format error", api.ErrNotExecutable},
	{"is a directory", api.ErrNotExecutable},
}

// executed extracts the program name from those messages.
var executed = regexp.MustCompile("(?:execute |exec: \"|executable file `)([^:\"`]+)")

// explainExec converts an error about the program to ErrNoProgram or ErrNotExecutable. If args is empty, the program
// name comes from err.
func explainExec(err error, replica string, args []string) error {
	var program string
	if len(args) > 0 {
		program = args[0]
	} else if m := executed.FindStringSubmatch(err.Error()); m != nil {
		program = m[1]
	}
	text := strings.ToLower(err.Error())
	name := strings.ToLower(program)
	about := []string{"execute " + name + ":", `exec: "` + name + `"`, "executable file `" + name + "`", "open executable"}
	if !slices.ContainsFunc(about, func(a string) bool { return strings.Contains(text, a) }) {
		return err
	}
	for _, u := range unrunnable {
		switch {
		case !strings.Contains(text, u.words):
		case u.kind == api.ErrNoProgram: //nolint:errorlint // the table holds the sentinel itself
			return holdfast.Errorf(api.ErrNoProgram, "replica %s has no program %q", replica, program)
		default:
			return holdfast.Errorf(u.kind, "replica %s cannot execute %q: %s", replica, program, u.words)
		}
	}
	return err
}

func (s *Server) attach(ctx context.Context, in *ReplicaPath) (*huma.StreamResponse, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return nil, err
	}
	p, err := s.cfg.Engine.Attach(ctx, in.Replica)
	if err != nil {
		return nil, err
	}
	return upgradedExec(p), nil
}

func upgradedExec(p container.Exec) *huma.StreamResponse {
	return upgraded(api.Protocol, func(conn net.Conn, r io.Reader) {
		defer p.Close()
		api.ServeExec(conn, r, p)
	}, func() { _ = p.Close() })
}

type forwardInput struct {
	ReplicaPath
	Port uint16 `query:"port" required:"true" minimum:"1" doc:"TCP port in the replica"`
}

func (s *Server) forward(ctx context.Context, in *forwardInput) (*huma.StreamResponse, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return nil, err
	}
	target, err := s.cfg.Engine.Dial(ctx, in.Replica, in.Port)
	if err != nil {
		return nil, err
	}
	return upgraded(api.ForwardProtocol, func(conn net.Conn, r io.Reader) {
		defer target.Close()
		api.Join(api.BufferedConn(conn, r), target)
	}, func() { _ = target.Close() }), nil
}
