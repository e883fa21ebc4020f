package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/agones/sidecar"
	"github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/container/vm/setup"
	"github.com/holdfast/holdfast/internal/daemon"
	"github.com/holdfast/holdfast/internal/database/program"
	"github.com/holdfast/holdfast/internal/kube/kubepod"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// setUpPlatform prepares this process to run as part of a node, and adds the node's processes to e.
func setUpPlatform(ctx context.Context, e *command.Env) {
	os.Setenv("PATH", withSystem(os.Getenv("PATH"))) //nolint:errcheck // it is a valid name
	go logfile.Own().Bound(ctx)
	e.Version = daemon.Version
	e.Spawn = agent.SpawnSelf
	e.Examine = func(ctx context.Context, cfg config.Agent, running bool) []api.Check {
		return daemon.Examine(ctx, daemon.Config(cfg), running)
	}
	e.Agent = process(daemon.Run)
	e.Gateway = process(daemon.RunGateway)
	e.SessionStore = process(daemon.RunSessionStore)
	e.Storage = process(daemon.RunStorage)
	e.Supervisor = supervisor.Run
	e.DatabaseManager = program.Run
	e.AgonesSidecar = sidecar.Run
	e.KubePod = kubepod.Run
	e.SetUpVMs = func(ctx context.Context, opt command.VMOptions) (holdfast.Accelerator, error) {
		return setup.Run(ctx, setup.Config(opt))
	}
	e.Tunnel = daemon.RunTunnel
}

// process adapts one of package daemon's entry points for the CLI.
func process(run func(context.Context, daemon.Config) error) func(context.Context, config.Agent) error {
	return func(ctx context.Context, cfg config.Agent) error { return run(ctx, daemon.Config(cfg)) }
}

// withSystem adds the missing sbin directories to path. A PATH inherited through su may lack them,
// and they hold the firewall, AppArmor and group tools.
func withSystem(path string) string {
	folders := filepath.SplitList(path) // no element for "": an empty one would mean the current directory
	for _, dir := range []string{"/usr/sbin", "/sbin"} {
		if !slices.Contains(folders, dir) {
			folders = append(folders, dir)
		}
	}
	return strings.Join(folders, ":")
}
