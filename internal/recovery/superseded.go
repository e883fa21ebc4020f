package recovery

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/sys/durable"
)

// One of these prefixes plus a node name is recorded as the actor that removed the other nodes in a
// recovery or restore. No user can have such a name.
const (
	recoverCommand = "holdfast cluster recover on "
	restoreCommand = "holdfast cluster restore on "
)

// ErrSuperseded means that the cluster does not know this node, because it joined after the
// restored backup was taken.
var ErrSuperseded = errors.New("the cluster was restored without this node")

// KeepSuperseded moves paths into a new directory in dataDir and returns that directory, if removal
// shows that a recovery or restore removed this node. Otherwise it returns "". The survivor may
// only have been partitioned, in which case the removed members hold the only copy of later writes.
// It deletes nothing and skips missing paths.
func KeepSuperseded(removal error, dataDir string, paths ...string) (string, error) {
	text := removal.Error()
	if !strings.Contains(text, " by "+recoverCommand) && !strings.Contains(text, " by "+restoreCommand) && !errors.Is(removal, ErrSuperseded) {
		return "", nil
	}
	dir, err := os.MkdirTemp(dataDir, "superseded-")
	if err != nil {
		return "", fmt.Errorf("keep the former state: %w", err)
	}
	for i, path := range paths {
		if err := os.Rename(path, filepath.Join(dir, filepath.Base(path))); err != nil && !errors.Is(err, fs.ErrNotExist) { // a mount point, say
			return "", fmt.Errorf("keep the former state: %w; move the content of %s away before this node joins again", err, strings.Join(paths[i:], " and "))
		}
	}
	if err := durable.SyncDir(dir); err != nil {
		return "", err
	}
	return dir, durable.SyncDir(dataDir)
}
