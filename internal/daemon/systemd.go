package daemon

import (
	"context"
	"os/exec"
	"strings"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"
)

// readyWithin is when the agent tells systemd that it is ready even if it does not serve yet. It
// may be waiting for other members, and must not block the boot.
const readyWithin = 45 * time.Second

// notifyReady tells systemd, if it runs the agent, that the start is complete. It may be called
// more than once.
func (cfg Config) notifyReady() {
	if _, err := systemd.SdNotify(false, systemd.SdNotifyReady); err != nil {
		cfg.Log.Warn("tell systemd that the agent has started", "err", err)
	}
}

// machineIsStopping reports whether systemd is shutting the machine down. The agent must then leave
// nothing for systemd to kill. systemd can be slow to answer just then, so this waits for most of the stop timeout.
func machineIsStopping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 25*time.Second)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // the exit code adds nothing
	return strings.TrimSpace(string(state)) == "stopping"
}

const (
	// extendEvery is how often systemd's stop timeout is extended. Each service has its own grace
	// period.
	extendEvery = 10 * time.Second
	// shutdownTimeout limits the extensions. A replica that still runs by then is stuck, for
	// example waiting for a server that is gone.
	shutdownTimeout = 10 * time.Minute
)

// shutDown stops the node's replicas before the machine shuts down.
func (d *process) shutDown(ctx context.Context) {
	d.cfg.Log.Info("the machine is shutting down: stop all replicas")
	defer d.down.Store(true)
	ended, done := context.WithTimeout(ctx, shutdownTimeout)
	go func() {
		defer done()
		d.ingress.Withdraw(ended)
		d.agent.ShutDown(ended)
		d.storage.Sync(ended, false) // before the other nodes fail the volumes over
	}()
	for {
		if _, err := systemd.SdNotify(false, "EXTEND_TIMEOUT_USEC=30000000"); err != nil {
			d.cfg.Log.Warn("extend the systemd timeout", "err", err)
		}
		select {
		case <-ended.Done():
			return
		case <-time.After(extendEvery):
		}
	}
}
