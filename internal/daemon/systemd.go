package daemon

import (
	"context"
	"os/exec"
	"strings"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"
)

// readyWithin is when an agent counts as started though it does not answer: it may wait for other members, and the machine's boot must not.
const readyWithin = 45 * time.Second

// notifyReady lets systemctl start return, where systemd runs the agent. It may be called again.
func (cfg Config) notifyReady() {
	if _, err := systemd.SdNotify(false, systemd.SdNotifyReady); err != nil {
		cfg.Log.Warn("tell systemd that the agent has started", "err", err)
	}
}

// machineIsStopping reports whether systemd is shutting the machine down. Then nothing may be left for it to kill.
func machineIsStopping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // its exit code says no more than the word
	return strings.TrimSpace(string(state)) == "stopping"
}

const (
	// extendEvery is how often systemd is told that the agent's end takes longer: each service has its own grace.
	extendEvery = 10 * time.Second
	// shutdownTimeout is how long that may go on. What has not ended by then never will, as a program that waits for a server that is gone.
	shutdownTimeout = 10 * time.Minute
)

// shutDown ends the node's replicas before its machine ends.
func (d *process) shutDown(ctx context.Context) {
	d.cfg.Log.Info("the machine shuts down: end all replicas")
	defer d.down.Store(true)
	ended, done := context.WithTimeout(ctx, shutdownTimeout)
	go func() {
		defer done()
		d.agent.ShutDown(ended)
	}()
	for {
		if _, err := systemd.SdNotify(false, "EXTEND_TIMEOUT_USEC=30000000"); err != nil {
			d.cfg.Log.Warn("ask systemd for time", "err", err)
		}
		select {
		case <-ended.Done():
			return
		case <-time.After(extendEvery):
		}
	}
}
