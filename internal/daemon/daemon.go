// Package daemon wires a node's processes together from the other packages. Only programs and tests
// may import it.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/doctor"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network/wireguard"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/upgrade"
	"github.com/holdfast/holdfast/internal/volume/storage"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Run is the agent's process. It returns nil when ctx is done. Containers, the supervisor and the
// gateway keep running.
//
// systemd restarts the agent immediately, so that it keeps its lease after a crash. Under systemd
// Run therefore delays an error by a second, to slow down a restart loop.
//
//	lock ─ etcd ─ store ─┬─ control                     decides
//	                     ├─ agent ─ supervisor ─▶ containers
//	                     │    └──── images, network, volumes
//	                     ├─ store socket ─▶ gateway (a process of its own)
//	                     └─ api ─▶ CLI
func Run(ctx context.Context, cfg Config) error {
	err := run(ctx, cfg)
	if err != nil && os.Getenv("NOTIFY_SOCKET") != "" {
		pause.For(ctx, time.Second) //nolint:errcheck // Run returns either way
	}
	return err
}

func run(ctx context.Context, cfg Config) error {
	cfg = cfg.Defaults()
	if err := cfg.Validate(); err != nil {
		return err
	}
	if err := cfg.makeDirs(); err != nil {
		return err
	}
	held, err := datadir.Lock(cfg.DataDir)
	if err != nil {
		return err
	}
	defer held.Close()
	defer time.AfterFunc(readyWithin, cfg.notifyReady).Stop()
	if cfg.drill().StayDead(ctx); ctx.Err() != nil {
		return nil
	}
	tried, err := cfg.upgrade().BeginTrial()
	if err != nil {
		return err
	}
	id, err := datadir.NodeID(cfg.DataDir)
	if err != nil {
		return err
	}
	if err := cfg.gateway().MakeHome(); err != nil {
		return err
	}
	node, err := thisNode(cfg, id)
	if err != nil {
		return err
	}
	for {
		err := runOnce(ctx, cfg, node, tried)
		switch {
		case membership.IsRemoval(err):
			if err := cfg.membership(id).Leave(err); err != nil {
				return err
			}
		case ctx.Err() != nil:
			return err
		case errors.Is(err, upgrade.ErrInstalled):
			held.Close()
			return upgrade.Exec()
		case !errors.Is(err, membership.ErrRestart):
			return err
		}
		cfg.Log.Info("restart the agent", "why", err)
		if r, ok := errors.AsType[*membership.Restart](err); ok && r.Between != nil {
			if err := r.Between(); err != nil {
				return err
			}
		}
	}
}

// runOnce runs the agent in one role, until it stops or has to restart. The API's socket is opened
// last, unless the agent has to wait for a quorum. A failure to bind it is reported before any loop
// starts.
func runOnce(ctx context.Context, cfg Config, node holdfast.Node, tried *upgrade.Trial) error {
	d := &process{cfg: cfg, node: node, trial: tried, started: time.Now(), gateway: cfg.gateway().Client()}
	defer d.close()
	ctx, d.restart = context.WithCancelCause(ctx)
	defer d.restart(nil)
	err := d.open(ctx)
	if err == nil {
		err = d.serve(ctx)
	}
	if !membership.IsRemoval(err) {
		if why := context.Cause(ctx); errors.Is(why, membership.ErrRestart) && !errors.Is(err, upgrade.ErrInstalled) {
			return why
		}
		return err
	}
	if err := d.stopAll(ctx); err != nil { // not a removal error, so the next start detects the removal again and finishes
		return fmt.Errorf("this node was removed from its cluster: stop all replicas: %w", err)
	}
	return err
}

// RunGateway is the gateway's process. It serves until ctx is done or a successor takes over.
func RunGateway(ctx context.Context, cfg Config) error {
	return gatewayproc.Run(ctx, cfg.Defaults().gateway())
}

// RunStorage is the storage process. It serves until ctx is done or a successor takes over.
func RunStorage(ctx context.Context, cfg Config) error {
	return storage.Run(ctx, cfg.Defaults().storage())
}

// RunSessionStore is the session store's process. It serves until ctx is done or a successor takes
// over.
func RunSessionStore(ctx context.Context, cfg Config) error {
	return sessionproc.Run(ctx, cfg.Defaults().sessionStore())
}

// RunTunnel is the userspace WireGuard process for kernels without WireGuard. It serves link until
// ctx is done or the link is deleted.
func RunTunnel(ctx context.Context, link string, mtu int) error {
	return wireguard.Serve(ctx, link, mtu, slog.Default())
}

// Examine checks that this machine can run an agent with cfg. See doctor.Preflight.
func Examine(ctx context.Context, cfg Config, running bool) []api.Check {
	cfg = cfg.Defaults()
	return doctor.Preflight(ctx, doctor.Config{
		DataDir: cfg.DataDir, HTTP: cfg.HTTP, HTTPS: cfg.HTTPS, Listen: cfg.Listen, Registry: cfg.Registry, Resolvers: cfg.Resolvers,
		Gateway: cfg.gateway().Client(),
	}, running)
}

// thisNode describes the machine.
func thisNode(cfg Config, id string) (holdfast.Node, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return holdfast.Node{}, fmt.Errorf("read memory size: %w", err)
	}
	return holdfast.Node{
		ID: id, Name: cfg.NodeName, Labels: cfg.Labels, Version: Version, Gateway: true,
		HTTP: cfg.HTTP, HTTPS: cfg.HTTPS, Registry: cfg.Registry,
		CPUs: float64(runtime.NumCPU()), MemBytes: int64(info.Totalram) * int64(info.Unit), Arch: runtime.GOARCH, SessionLevel: holdfast.SessionLevel,
		Members: cfg.Members,
	}, nil
}
