// Package drill simulates the death of a node, for failure drills.
//
// The agent dies by exec(2). That stops the agent and its etcd member as SIGKILL would, without any
// handover, and still leaves a process that brings the node back, with or without systemd.
package drill

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/gateway/ingress"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/upgrade"
	"github.com/holdfast/holdfast/pkg/api"
)

// Config names what dies with the agent.
type Config struct {
	SessionSocket string // the session store's admin socket
	GatewaySocket string // the gateway's admin socket
	StorageSocket string // the storage process's admin socket
	EpochFile     string // removed, so that the next agent does not resume the lease
	Supervisor    supervisor.Config
	Keepalived    *ingress.Keepalived
	Log           *slog.Logger
}

// deadFor is the environment variable that tells the re-executed agent how long to stay dead. An
// agent that is started in any other way comes up immediately.
const deadFor = "HOLDFAST_DEAD_FOR"

// KillNode implements server.Config.KillNode. self is the ID of this node.
func (cfg Config) KillNode(ctx context.Context, others *forward.Forwarder, self, node string, dead time.Duration) error {
	if node != self {
		c, err := others.Remote(node)
		if err != nil {
			return err
		}
		return c.KillNode(ctx, node, dead)
	}
	time.AfterFunc(api.KillDelay, func() {
		cfg.Log.Error("simulate node failure", "err", upgrade.Exec(deadFor+"="+dead.String()))
	})
	return nil
}

// StayDead does nothing unless the agent was killed for a drill. Then it kills the rest of the
// node, and blocks until the drill is over or ctx is done.
func (cfg Config) StayDead(ctx context.Context) {
	dead, err := time.ParseDuration(os.Getenv(deadFor))
	if err != nil {
		return
	}
	os.Unsetenv(deadFor) //nolint:errcheck // it never fails on Linux
	cfg.Log.Warn("simulating a node failure", "for", dead)
	ctx, cancel := context.WithTimeout(ctx, dead)
	defer cancel()
	err = errors.Join(
		subprocess.KillListener(ctx, cfg.StorageSocket),
		subprocess.KillListener(ctx, cfg.SessionSocket), subprocess.KillListener(ctx, cfg.GatewaySocket), cfg.killReplicas(ctx),
		cfg.Keepalived.Stop(ctx), os.RemoveAll(cfg.EpochFile),
	)
	if err != nil {
		cfg.Log.Error("some processes survived the simulated failure", "err", err)
	}
	<-ctx.Done()
}

func (cfg Config) killReplicas(ctx context.Context) error {
	runtime, err := supervisor.EnsureRunning(ctx, cfg.Supervisor)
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
