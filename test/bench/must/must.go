// Package must ends a benchmark at its first error. Deferred calls still run.
package must

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// failure is the value of a panic that Try recovers.
type failure struct{ error }

// Main calls run with a context that a signal cancels. If run fails, Main prints the error and exits with code 1.
func Main(name string, run func(context.Context)) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := Try(func() { run(ctx) }); err != nil {
		fmt.Fprintln(os.Stderr, name+":", err)
		os.Exit(1)
	}
}

// Try calls f and returns its failure. A goroutine that f starts needs its own Try.
func Try(f func()) (err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case failure:
			err = r.error
		default:
			panic(r)
		}
	}()
	f()
	return nil
}

// Do fails unless err is nil.
func Do(err error) {
	if err != nil {
		panic(failure{err})
	}
}

// Get returns v, and fails unless err is nil.
func Get[T any](v T, err error) T {
	Do(err)
	return v
}

// Failf fails with a message.
func Failf(format string, args ...any) { Do(fmt.Errorf(format, args...)) }
