package replica

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// ExecFlags holds the flags of exec. run shares some of them.
type ExecFlags struct {
	Interactive   bool
	User, Workdir string
	Env           []string
	Asked         bool // --interactive was given explicitly

	tty, noTTY         bool
	privileged, detach bool // exec only
	index              int  // exec only
}

// ExecCommand returns the command `holdfast exec`.
func ExecCommand(cli *command.CLI) *cobra.Command {
	var f ExecFlags
	cmd := &cobra.Command{
		Use:   "exec SERVICE|REPLICA COMMAND [ARG...]",
		Short: "Run a command in a replica",
		Long: "Runs a command in a replica's container and exits with its exit code. SERVICE selects any ready\n" +
			"replica; SERVICE.2 selects slot 2. On a terminal, standard input and a TTY are attached by default.\n" +
			"Exit code 127 means the program was not found; 126 means it is not executable.",
		Example: "  holdfast exec web sh                           a shell in a replica of web\n" +
			"  holdfast exec -T db pg_dump -U arcade > dump    no TTY: output is unmodified\n" +
			"  holdfast exec -u nobody -w /srv -e A=1 web.2 env",
		Args:              command.Args(2, -1),
		ValidArgsFunction: cli.Complete(1, command.ReplicaNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			f.Asked = cmd.Flags().Changed("interactive")
			return execRef(cmd.Context(), cli, f, given[0], given[1:])
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&f.privileged, "privileged", false, "run with all capabilities")
	cmd.Flags().BoolVarP(&f.detach, "detach", "d", false, "run in the background and discard the output; it stops at the latest when the node's agent does")
	indexFlag(cmd, &f.index)
	return cmd
}

// Register adds the flags that exec and run share.
func (f *ExecFlags) Register(cmd *cobra.Command) {
	fl := cmd.Flags()
	fl.SetInterspersed(false)
	fl.BoolVarP(&f.Interactive, "interactive", "i", true, "attach standard input")
	fl.BoolVarP(&f.tty, "tty", "t", false, "allocate a TTY (default: when run on a terminal)")
	fl.BoolVarP(&f.noTTY, "no-tty", "T", false, "do not allocate a TTY")
	fl.StringVarP(&f.User, "user", "u", "", "user to run as: name, UID or UID:GID")
	fl.StringVarP(&f.Workdir, "workdir", "w", "", "working directory")
	fl.StringArrayVarP(&f.Env, "env", "e", nil, "NAME=VALUE to set, or NAME to pass through; repeat for several")
}

func execRef(ctx context.Context, cli *command.CLI, f ExecFlags, ref string, command []string) error {
	if err := ChooseTerminal(cli, &f); err != nil {
		return err
	}
	env, err := cli.Variables("--env", f.Env)
	if err != nil {
		return err
	}
	r, err := Resolve(ctx, cli, atIndex(ref, f.index))
	if err != nil {
		return err
	}
	if f.detach {
		return execError(cli.API().ExecDetached(ctx, r.ID, f.spec(command, env)))
	}
	return Exec(ctx, cli, f, r.ID, command, env)
}

// ChooseTerminal decides whether the command gets a TTY and standard input.
func ChooseTerminal(cli *command.CLI, f *ExecFlags) error {
	here := output.IsTerminal(cli.Stdin)
	switch {
	case f.tty && f.noTTY:
		return command.Usagef("--tty cannot be used with --no-tty")
	case f.tty && f.Asked && f.Interactive && !here:
		return command.Usagef("-it needs a terminal as standard input: leave out -t to send a file or pipe")
	case f.tty && !here:
		f.Interactive = false
	case !f.noTTY && f.Interactive && here && output.IsTerminal(cli.Stdout):
		f.tty = true
	}
	return nil
}

// Exec runs a command in a replica, or the replica's own command if its start was deferred.
func Exec(ctx context.Context, cli *command.CLI, f ExecFlags, replica string, command, env []string) error {
	spec := f.spec(command, env)
	if f.tty {
		if !slices.ContainsFunc(env, func(e string) bool { return strings.HasPrefix(e, "TERM=") }) {
			spec.Env = append(spec.Env, "TERM=xterm") // every image supports xterm; it may not support the local TERM
		}
		spec.Rows, spec.Cols = output.TerminalSize(cli.Stdout)
	}
	p, err := cli.API().Exec(ctx, replica, spec)
	if err != nil {
		return execError(err)
	}
	s := Session{stdin: f.Interactive, tty: f.tty, closeStdin: true, passSignals: !f.tty}
	if !f.Interactive {
		_ = p.Stdin().Close()
	}
	return s.Run(ctx, cli, p)
}

func (f *ExecFlags) spec(command, env []string) api.ExecSpec {
	return api.ExecSpec{Args: command, Env: env, User: f.User, WorkingDir: f.Workdir, TTY: f.tty, Privileged: f.privileged}
}

// execError gives err the exit code that a shell would use.
func execError(err error) error {
	switch {
	case errors.Is(err, api.ErrNoProgram):
		return &command.ExitError{Code: command.ExitNoProgram, Text: err.Error()}
	case errors.Is(err, api.ErrNotExecutable):
		return &command.ExitError{Code: command.ExitNotExecutable, Text: err.Error()}
	}
	return err
}

// AttachCommand returns the command `holdfast attach`.
func AttachCommand(cli *command.CLI) *cobra.Command {
	var noStdin bool
	var index int
	cmd := &cobra.Command{
		Use:   "attach SERVICE|REPLICA",
		Short: "Attach to a replica's standard streams",
		Long: "Attaches this terminal to a replica's main process. Detach with ctrl-c, or with ctrl-p ctrl-q if the\n" +
			"process has a TTY. Neither detaching nor the end of input stops the process. For earlier output, use\n" +
			"holdfast logs. The process never waits for this command, so a slow reader misses output.",
		Args:              command.Args(1, 1),
		ValidArgsFunction: cli.Complete(1, command.ReplicaNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			return attach(cmd.Context(), cli, atIndex(given[0], index), noStdin)
		},
	}
	cmd.Flags().BoolVar(&noStdin, "no-stdin", false, "do not attach standard input")
	indexFlag(cmd, &index)
	command.NoopFlags(cmd, "sig-proxy=false")
	return cmd
}

func attach(ctx context.Context, cli *command.CLI, ref string, noStdin bool) error {
	r, err := Resolve(ctx, cli, ref)
	if err != nil {
		return err
	}
	releases, err := cli.API().Releases(ctx, r.App, r.Service)
	if err != nil {
		return err
	}
	tty := false
	for _, rel := range releases {
		if rel.Number == r.Release {
			tty = rel.Spec.Process.TTY
		}
	}
	p, err := cli.API().Attach(ctx, r.ID, tty)
	if err != nil {
		return err
	}
	s := Session{stdin: !noStdin, tty: tty && output.IsTerminal(cli.Stdin), detachable: true}
	err = s.Run(ctx, cli, p)
	if errors.Is(err, errDetached) {
		if tty {
			cli.Note("") // the cursor is where the process left it
		}
		cli.Note("left %s running", r.ID)
		return nil
	}
	return err
}
