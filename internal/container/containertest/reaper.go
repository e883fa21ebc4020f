package containertest

import (
	"context"
	"sync"

	"github.com/holdfast/holdfast/internal/container/children"
)

// Reap reaps this process's orphans until stop is called, as a supervisor does: a program that fails may leave its helper
// behind, and until somebody reaps that one its container cannot end. Only children in born may be waited for meanwhile,
// so that a Runtime must have opened first: it knows then which of its containers ended while none was open.
func Reap(born *children.Set) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { born.Reap(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
