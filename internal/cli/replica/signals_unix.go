//go:build unix

package replica

import (
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// forwardedSignals maps the signals that a remote process gets to their names.
var forwardedSignals = map[os.Signal]string{
	syscall.SIGINT: "SIGINT", syscall.SIGTERM: "SIGTERM", syscall.SIGHUP: "SIGHUP",
	syscall.SIGQUIT: "SIGQUIT", syscall.SIGUSR1: "SIGUSR1", syscall.SIGUSR2: "SIGUSR2",
}

// followSize forwards terminal size changes to the process until stop is called.
func followSize(stdout io.Writer, p api.Exec) (stop func()) {
	changes := make(chan os.Signal, 1)
	signal.Notify(changes, syscall.SIGWINCH)
	go func() {
		for range changes {
			if rows, cols := output.TerminalSize(stdout); rows > 0 {
				_ = p.Resize(rows, cols)
			}
		}
	}()
	return func() { signal.Stop(changes); close(changes) }
}
