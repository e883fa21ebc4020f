package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// StartTimeout bounds the wait for a new agent to answer. A store that replays a long log may take seconds.
const StartTimeout = 60 * time.Second

// Ensure starts an agent in the background if none is running.
func Ensure(ctx context.Context, cli *command.CLI) error {
	_, err := cli.API().Info(ctx)
	if !errors.Is(err, holdfast.ErrUnavailable) || !cli.AgentIsLocal() {
		return err
	}
	if _, err := os.Stat(unitPath(cli)); err == nil && cli.SocketPath() == command.DefaultSocket {
		return holdfast.Errorf(holdfast.ErrUnavailable, "no agent is listening on %s, and systemd manages it: systemctl start holdfast", cli.SocketPath())
	}
	if _, err := os.Stat("/run/systemd/system"); err == nil && cli.SocketPath() == command.DefaultSocket && os.Geteuid() == 0 {
		return installAgent(ctx, cli)
	}
	return startAgent(ctx, cli)
}

// installAgent installs the agent as a systemd service, so that containers come back after a crash or
// reboot.
func installAgent(ctx context.Context, cli *command.CLI) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate the holdfast binary: %w", err)
	}
	cli.Note("No agent is running: installing one that starts at boot. To remove it: holdfast agent uninstall")
	return install(ctx, cli, agentUnit{program: self, dataDir: defaultData}, command.DefaultSocket)
}

// startAgent starts an agent on the CLI's socket and waits until it responds.
func startAgent(ctx context.Context, cli *command.CLI) error {
	socket := cli.SocketPath()
	if filepath.Base(socket) != "api.sock" {
		return holdfast.Errorf(holdfast.ErrUnavailable, "no agent is listening on %s: start one with holdfast agent", socket)
	}
	run := filepath.Dir(socket)
	logFile := filepath.Join(run, "agent.log")
	var spawned command.Spawned
	err := os.MkdirAll(run, 0o755)
	if err == nil {
		spawned, err = cli.Spawn([]string{"agent", "--run", run}, logFile)
	}
	if errors.Is(err, fs.ErrPermission) {
		return holdfast.Errorf(holdfast.ErrForbidden, "no agent is listening on %s, and only root may start one: sudo holdfast agent install", socket)
	}
	if err != nil {
		return fmt.Errorf("start an agent: %w", err)
	}
	cli.Note("No agent was running: started one in the background (pid %d, log %s). It does not start at boot.", spawned.PID, logFile)
	return awaitAgent(ctx, socket, spawned.Done, logFile)
}

// awaitAgent retries connecting until the agent responds, exits or times out. ended, if not nil,
// reports its exit. log is the agent's log file, or a command that prints its log.
func awaitAgent(ctx context.Context, socket string, ended <-chan error, log string) error {
	ctx, cancel := context.WithTimeout(ctx, StartTimeout)
	defer cancel()
	client := api.Dial(socket)
	defer client.Close()
	for wait := 5 * time.Millisecond; ; wait = min(2*wait, 200*time.Millisecond) {
		_, err := client.Info(ctx)
		if err == nil {
			return nil
		}
		select {
		case end := <-ended:
			return holdfast.Errorf(holdfast.ErrUnavailable, "the agent exited during startup (%v); last lines of %s:\n%s", end, log, lastLines(log, 5))
		case <-ctx.Done():
			return holdfast.Errorf(holdfast.ErrUnavailable, "the agent did not respond within %s: %w; see %s", StartTimeout, err, log)
		case <-time.After(wait):
		}
	}
}

// lastLines returns the last n lines of a file.
func lastLines(path string, n int) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimRight(string(data), "\n"), "\n")
	return "  " + strings.Join(lines[max(0, len(lines)-n):], "\n  ")
}

// defaultUnitPath is where the systemd unit is installed.
const defaultUnitPath = "/etc/systemd/system/holdfast.service"

func unitPath(cli *command.CLI) string { return cmp.Or(cli.UnitPath, defaultUnitPath) }
