package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// A node dies for a drill by exec(2). That ends the agent and its part of the state as SIGKILL would, with nothing said or handed over,
// and still leaves a process that brings the node back, with or without systemd.

// deadFor is the variable that tells the next program for how long. An agent that is started in any other way is there at once.
const deadFor = "HOLDFAST_DEAD_FOR"

// killNode implements server.Config.KillNode.
func (d *process) killNode(ctx context.Context, every *Forwarder, node string, dead time.Duration) error {
	if node != d.node.ID {
		c, err := every.Remote(node)
		if err != nil {
			return err
		}
		return c.KillNode(ctx, node, dead)
	}
	time.AfterFunc(api.KillDelay, func() {
		d.cfg.Log.Error("this node cannot die for a drill", "err", Exec(deadFor+"="+dead.String()))
	})
	return nil
}

// lieDead kills the rest of a node whose agent has died for a drill, and returns when its time is over, or ctx has ended.
func (cfg Config) lieDead(ctx context.Context) {
	dead, err := time.ParseDuration(os.Getenv(deadFor))
	if err != nil {
		return
	}
	os.Unsetenv(deadFor)
	cfg.Log.Warn("this node is dead for a drill", "for", dead)
	ctx, cancel := context.WithTimeout(ctx, dead)
	defer cancel()
	err = errors.Join(
		killListener(ctx, cfg.AdminSocket()), killListener(ctx, cfg.Home().Socket()), cfg.killReplicas(ctx),
		os.RemoveAll(cfg.epochFile()),
	)
	if err != nil {
		cfg.Log.Error("not all of this node has died", "err", err)
	}
	<-ctx.Done()
}

// killListener kills the process that listens at a socket, if one does.
func killListener(ctx context.Context, socket string) error {
	pid, err := pidfd.Listener(ctx, socket)
	if errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err == nil {
		err = pidfd.Kill(ctx, pid)
	}
	if err != nil {
		return fmt.Errorf("kill the process at %s: %w", socket, err)
	}
	unix.Wait4(pid, nil, unix.WNOHANG, nil) //nolint:errcheck // it need not be a child of this process
	return nil
}

func (cfg Config) killReplicas(ctx context.Context) error {
	runtime, err := supervisor.EnsureRunning(ctx, cfg.supervisor())
	if err != nil {
		return err
	}
	defer runtime.Close()
	all, err := runtime.List(ctx)
	for _, c := range all {
		if c.Phase == container.Running || c.Phase == container.Paused {
			err = errors.Join(err, runtime.Kill(ctx, c.ID))
		}
	}
	return err
}
