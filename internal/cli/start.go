package cli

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

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// startTime bounds the wait for a new agent to answer. A store that replays a long log may take seconds.
const startTime = 60 * time.Second

// ensureAgent starts an agent in the background if none is running.
func (a *app) ensureAgent(ctx context.Context) error {
	_, err := a.api().Info(ctx)
	if !errors.Is(err, holdfast.ErrUnavailable) || !a.agentIsLocal() {
		return err
	}
	if _, err := os.Stat(a.unitPath()); err == nil && a.socketPath() == defaultSocket {
		return holdfast.Errorf(holdfast.ErrUnavailable, "no agent is listening on %s, and systemd manages it: systemctl start holdfast", a.socketPath())
	}
	if _, err := os.Stat("/run/systemd/system"); err == nil && a.socketPath() == defaultSocket && os.Geteuid() == 0 {
		return a.installAgent(ctx)
	}
	return a.startAgent(ctx)
}

// installAgent installs the agent as a systemd service, so that containers come back after a crash or
// reboot.
func (a *app) installAgent(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate the holdfast binary: %w", err)
	}
	a.note("No agent is running: installing one that starts at boot. To remove it: holdfast agent uninstall")
	return a.install(ctx, agentUnit{program: self, dataDir: defaultData}, defaultSocket)
}

// startAgent starts an agent on the CLI's socket and waits until it responds.
func (a *app) startAgent(ctx context.Context) error {
	socket := a.socketPath()
	if filepath.Base(socket) != "api.sock" {
		return holdfast.Errorf(holdfast.ErrUnavailable, "no agent is listening on %s: start one with holdfast agent", socket)
	}
	run := filepath.Dir(socket)
	logFile := filepath.Join(run, "agent.log")
	var spawned Spawned
	err := os.MkdirAll(run, 0o755)
	if err == nil {
		spawned, err = a.Spawn([]string{"agent", "--run", run}, logFile)
	}
	if errors.Is(err, fs.ErrPermission) {
		return holdfast.Errorf(holdfast.ErrForbidden, "no agent is listening on %s, and only root may start one: sudo holdfast agent install", socket)
	}
	if err != nil {
		return fmt.Errorf("start an agent: %w", err)
	}
	a.note("No agent was running: started one in the background (pid %d, log %s). It does not start at boot.", spawned.PID, logFile)
	return awaitAgent(ctx, socket, spawned.Done, logFile)
}

// awaitAgent retries connecting until the agent responds, exits or times out. ended, if not nil,
// reports its exit. log is the agent's log file, or a command that prints its log.
func awaitAgent(ctx context.Context, socket string, ended <-chan error, log string) error {
	ctx, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	client := api.Dial(socket)
	defer client.Close()
	for wait := 5 * time.Millisecond; ; wait = min(2*wait, 200*time.Millisecond) {
		_, err := client.Info(ctx)
		if err == nil {
			return nil
		}
		retry := time.NewTimer(wait)
		select {
		case end := <-ended:
			retry.Stop()
			return holdfast.Errorf(holdfast.ErrUnavailable, "the agent exited during startup (%v); last lines of %s:\n%s", end, log, lastLines(log, 5))
		case <-ctx.Done():
			retry.Stop()
			return holdfast.Errorf(holdfast.ErrUnavailable, "the agent did not respond within %s: %w; see %s", startTime, err, log)
		case <-retry.C:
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

// unitPath is where the systemd unit is installed.
const unitPath = "/etc/systemd/system/holdfast.service"

func (a *app) unitPath() string { return cmp.Or(a.UnitPath, unitPath) }

// advise returns the error's text with a hint on how to fix it.
func (a *app) advise(err error) string {
	text := err.Error()
	if errors.Is(err, context.Canceled) {
		return "interrupted"
	}
	if a.onLinux() && errors.Is(err, holdfast.ErrUnavailable) && strings.HasPrefix(text, "no agent is listening on") && !strings.Contains(text, ": ") {
		text += ": holdfast up starts one, holdfast agent runs one in the foreground"
	}
	return text
}
