package cli

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
)

type execFlags struct {
	interactive, tty, noTTY, privileged bool
	user, workdir                       string
	env                                 []string
	index                               int  // exec only
	detach                              bool // exec only
	asked                               bool // --interactive was given explicitly
}

func (a *app) execCommand() *cobra.Command {
	var f execFlags
	cmd := &cobra.Command{
		Use:   "exec SERVICE|REPLICA COMMAND [ARG...]",
		Short: "Run a command in a replica",
		Long: "Runs a command in a replica's container and exits with its exit code. SERVICE selects any ready\n" +
			"replica; SERVICE.2 selects slot 2. On a terminal, standard input and a TTY are attached by default.\n" +
			"Exit code 127 means the program was not found; 126 means it is not executable.",
		Example: "  holdfast exec web sh                           a shell in a replica of web\n" +
			"  holdfast exec -T db pg_dump -U arcade > dump    no TTY: output is unmodified\n" +
			"  holdfast exec -u nobody -w /srv -e A=1 web.2 env",
		Args:              args(2, -1),
		ValidArgsFunction: a.complete(1, a.replicaNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			f.asked = cmd.Flags().Changed("interactive")
			return a.exec(cmd.Context(), f, given[0], given[1:])
		},
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&f.privileged, "privileged", false, "run with all capabilities")
	cmd.Flags().BoolVarP(&f.detach, "detach", "d", false, "run in the background and discard the output; it stops at the latest when the node's agent does")
	indexFlag(cmd, &f.index)
	return cmd
}

// register adds the flags that exec and run share.
func (f *execFlags) register(cmd *cobra.Command) {
	fl := cmd.Flags()
	fl.SetInterspersed(false)
	fl.BoolVarP(&f.interactive, "interactive", "i", true, "attach standard input")
	fl.BoolVarP(&f.tty, "tty", "t", false, "allocate a TTY (default: when run on a terminal)")
	fl.BoolVarP(&f.noTTY, "no-tty", "T", false, "do not allocate a TTY")
	fl.StringVarP(&f.user, "user", "u", "", "user to run as: name, UID or UID:GID")
	fl.StringVarP(&f.workdir, "workdir", "w", "", "working directory")
	fl.StringArrayVarP(&f.env, "env", "e", nil, "NAME=VALUE to set, or NAME to pass through; repeat for several")
}

func (a *app) exec(ctx context.Context, f execFlags, ref string, command []string) error {
	if err := a.terminal(&f); err != nil {
		return err
	}
	env, err := a.variables("--env", f.env)
	if err != nil {
		return err
	}
	r, err := a.resolve(ctx, atIndex(ref, f.index))
	if err != nil {
		return err
	}
	if f.detach {
		return execError(a.api().ExecDetached(ctx, r.ID, f.spec(command, env)))
	}
	return a.execIn(ctx, f, r.ID, command, env)
}

// terminal decides whether the command gets a TTY and standard input.
func (a *app) terminal(f *execFlags) error {
	here := isTerminal(a.Stdin)
	switch {
	case f.tty && f.noTTY:
		return usage("--tty cannot be used with --no-tty")
	case f.tty && f.asked && f.interactive && !here:
		return usage("-it needs a terminal as standard input: leave out -t to send a file or pipe")
	case f.tty && !here:
		f.interactive = false
	case !f.noTTY && f.interactive && here && isTerminal(a.Stdout):
		f.tty = true
	}
	return nil
}

// execIn runs a command in a replica, or the replica's own command if its start was deferred.
func (a *app) execIn(ctx context.Context, f execFlags, replica string, command, env []string) error {
	spec := f.spec(command, env)
	if f.tty {
		if !slices.ContainsFunc(env, func(e string) bool { return strings.HasPrefix(e, "TERM=") }) {
			spec.Env = append(spec.Env, "TERM=xterm") // every image supports xterm; it may not support the local TERM
		}
		spec.Rows, spec.Cols = terminalSize(a.Stdout)
	}
	p, err := a.api().Exec(ctx, replica, spec)
	if err != nil {
		return execError(err)
	}
	s := session{stdin: f.interactive, tty: f.tty, closeStdin: true, passSignals: !f.tty}
	if !f.interactive {
		_ = p.Stdin().Close()
	}
	return s.run(ctx, a, p)
}

func (f *execFlags) spec(command, env []string) api.ExecSpec {
	return api.ExecSpec{Args: command, Env: env, User: f.user, WorkingDir: f.workdir, TTY: f.tty, Privileged: f.privileged}
}

// execError gives err the exit code that a shell would use.
func execError(err error) error {
	switch {
	case errors.Is(err, api.ErrNoProgram):
		return &exitError{exitNoProgram, err.Error()}
	case errors.Is(err, api.ErrNotExecutable):
		return &exitError{exitNotExecutable, err.Error()}
	}
	return err
}

// variables validates a flag's NAME=VALUE pairs. A bare NAME gets its value from the local
// environment.
func (a *app) variables(flag string, pairs []string) ([]string, error) {
	var out []string
	for _, p := range pairs {
		name, _, given := strings.Cut(p, "=")
		if name == "" {
			return nil, usage("%s %q: want NAME=VALUE or NAME", flag, p)
		}
		if !given {
			p += "=" + a.Getenv(name)
		}
		out = append(out, p)
	}
	return out, nil
}

func (a *app) attachCommand() *cobra.Command {
	var noStdin bool
	var index int
	cmd := &cobra.Command{
		Use:   "attach SERVICE|REPLICA",
		Short: "Attach to a replica's standard streams",
		Long: "Attaches this terminal to a replica's main process. Detach with ctrl-c, or with ctrl-p ctrl-q if the\n" +
			"process has a TTY. Neither detaching nor the end of input stops the process. For earlier output, use\n" +
			"holdfast logs. The process never waits for this command, so a slow reader misses output.",
		Args:              args(1, 1),
		ValidArgsFunction: a.complete(1, a.replicaNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			return a.attach(cmd.Context(), atIndex(given[0], index), noStdin)
		},
	}
	cmd.Flags().BoolVar(&noStdin, "no-stdin", false, "do not attach standard input")
	indexFlag(cmd, &index)
	noopFlags(cmd, "sig-proxy=false")
	return cmd
}

func (a *app) attach(ctx context.Context, ref string, noStdin bool) error {
	r, err := a.resolve(ctx, ref)
	if err != nil {
		return err
	}
	releases, err := a.api().Releases(ctx, r.App, r.Service)
	if err != nil {
		return err
	}
	tty := false
	for _, rel := range releases {
		if rel.Number == r.Release {
			tty = rel.Spec.Process.TTY
		}
	}
	p, err := a.api().Attach(ctx, r.ID, tty)
	if err != nil {
		return err
	}
	s := session{stdin: !noStdin, tty: tty && isTerminal(a.Stdin), detachable: true}
	err = s.run(ctx, a, p)
	if errors.Is(err, errDetached) {
		if tty {
			a.note("") // the cursor is where the process left it
		}
		a.note("left %s running", r.ID)
		return nil
	}
	return err
}
