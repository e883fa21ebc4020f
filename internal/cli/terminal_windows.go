package cli

import (
	"io"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/windows"

	"github.com/holdfast/holdfast/pkg/api"
)

// forwardedSignals maps the signals that a remote process gets to their names. Go reports the
// closing of the console as SIGTERM.
var forwardedSignals = map[os.Signal]string{syscall.SIGINT: "SIGINT", syscall.SIGTERM: "SIGTERM"}

// followSize forwards terminal size changes to the process until stop is called. It polls, because
// Windows has no SIGWINCH.
func followSize(stdout io.Writer, p api.Exec) (stop func()) {
	done := make(chan struct{})
	lastRows, lastCols := terminalSize(stdout)
	go func() {
		tick := time.NewTicker(250 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			if rows, cols := terminalSize(stdout); rows > 0 && (rows != lastRows || cols != lastCols) {
				lastRows, lastCols = rows, cols
				_ = p.Resize(rows, cols)
			}
		}
	}()
	return func() { close(done) }
}

// enableEscapes makes the consoles among streams interpret escape sequences until restore is called.
func enableEscapes(streams ...io.Writer) (restore func()) {
	var undo []func()
	for _, w := range streams {
		f, ok := w.(*os.File)
		if !ok {
			continue
		}
		var mode uint32
		if console := windows.Handle(f.Fd()); windows.GetConsoleMode(console, &mode) == nil {
			_ = windows.SetConsoleMode(console, mode|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING)
			undo = append(undo, func() { _ = windows.SetConsoleMode(console, mode) })
		}
	}
	return func() {
		for _, f := range slices.Backward(undo) { // the streams may share a console
			f()
		}
	}
}

// allowBackgroundReads does nothing: Windows has no job control.
func allowBackgroundReads() {}
