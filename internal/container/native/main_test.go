//go:build linux

package native

import (
	"os"
	"runtime"
	"testing"
)

// Lock the main goroutine to the main thread, so that tests can run code there.
func init() { runtime.LockOSThread() }

var firstThread = make(chan func())

func TestMain(m *testing.M) {
	code := make(chan int)
	go func() { code <- m.Run() }()
	for {
		select {
		case do := <-firstThread:
			do()
		case c := <-code:
			os.Exit(c)
		}
	}
}

// onMainThread runs do on the process's main thread.
func onMainThread(do func()) {
	done := make(chan struct{})
	firstThread <- func() { defer close(done); do() }
	<-done
}
