// Package datadir holds the lock and the node ID in a node's data directory.
package datadir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Lock makes this process the only agent of the data directory, until the file is closed or the
// process exits.
func Lock(dataDir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dataDir, "agent.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, holdfast.Errorf(holdfast.ErrConflict, "another agent is running on %s; stop it first, or choose another directory with --data", dataDir)
	}
	return f, nil
}

// NodeIDFile is the name of the file that holds the node ID.
const NodeIDFile = "node-id"

// NodeID returns the node's permanent ID, which it creates on first use.
func NodeID(dataDir string) (string, error) {
	path := filepath.Join(dataDir, NodeIDFile)
	text, err := os.ReadFile(path)
	if err == nil && len(strings.TrimSpace(string(text))) > 0 {
		return strings.TrimSpace(string(text)), nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read node id: %w", err)
	}
	id := strings.ToLower(rand.Text()[:12])
	if err := durable.Write(path, []byte(id+"\n")); err != nil {
		return "", fmt.Errorf("write node id: %w", err)
	}
	return id, nil
}
