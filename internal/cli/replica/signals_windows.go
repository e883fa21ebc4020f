package replica

import (
	"io"
	"os"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// forwardedSignals maps the signals that a remote process gets to their names. Go reports the
// closing of the console as SIGTERM.
var forwardedSignals = map[os.Signal]string{syscall.SIGINT: "SIGINT", syscall.SIGTERM: "SIGTERM"}

// followSize forwards terminal size changes to the process until stop is called. It polls, because
// Windows has no SIGWINCH.
func followSize(stdout io.Writer, p api.Exec) (stop func()) {
	done := make(chan struct{})
	lastRows, lastCols := output.TerminalSize(stdout)
	go func() {
		tick := time.NewTicker(250 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			if rows, cols := output.TerminalSize(stdout); rows > 0 && (rows != lastRows || cols != lastCols) {
				lastRows, lastCols = rows, cols
				_ = p.Resize(rows, cols)
			}
		}
	}()
	return func() { close(done) }
}
