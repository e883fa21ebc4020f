package containertest

import (
	"context"
	"sync"

	"github.com/holdfast/holdfast/internal/container/children"
)

// Reap reaps this process's orphans until stop is called, as a supervisor does. A failed OCI
// runtime may leave a helper process behind, and its container cannot exit until that is reaped.
// While Reap runs, only the children in born may be waited for. Open the Runtime first, so that it
// can collect the containers that exited while no Runtime was open.
func Reap(born *children.Set) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { born.Reap(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
