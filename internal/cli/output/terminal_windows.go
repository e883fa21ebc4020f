package output

import (
	"io"
	"os"
	"slices"

	"golang.org/x/sys/windows"
)

// EnableEscapes makes the consoles among streams interpret escape sequences until restore is called.
func EnableEscapes(streams ...io.Writer) (restore func()) {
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

// AllowBackgroundReads does nothing: Windows has no job control.
func AllowBackgroundReads() {}
