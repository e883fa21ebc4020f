package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Survey returns the state of each of paths on this machine. It returns when ctx ends, even if a network file system hangs.
func Survey(ctx context.Context, paths []string) (map[string]holdfast.PathState, error) {
	done := make(chan map[string]holdfast.PathState, 1)
	go func() {
		states := make(map[string]holdfast.PathState, len(paths))
		for _, path := range paths {
			states[path] = pathState(path)
		}
		done <- states
	}()
	select {
	case states := <-done:
		return states, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("look for bind mount sources: %w", context.Cause(ctx))
	}
}

// pathState returns the state of path. An unreadable path counts as present, since it may hold
// data.
func pathState(path string) holdfast.PathState {
	dir, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return holdfast.PathMissing
	}
	if err != nil {
		return holdfast.PathPresent
	}
	defer dir.Close()
	if names, err := dir.Readdirnames(2); errors.Is(err, io.EOF) || slices.Equal(names, []string{"lost+found"}) {
		return holdfast.PathEmpty
	}
	return holdfast.PathPresent
}
