//go:build unix

package output

import (
	"io"
	"os/signal"
	"syscall"
)

// EnableEscapes has nothing to do: Unix terminals always interpret escape sequences.
func EnableEscapes(...io.Writer) (restore func()) { return func() {} }

// AllowBackgroundReads makes a read of the terminal fail in a background job, instead of stopping the process.
func AllowBackgroundReads() { signal.Ignore(syscall.SIGTTIN) }
