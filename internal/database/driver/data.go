package driver

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// State records what the data directory holds.
type State struct {
	ID       string `json:"id"` // of the database record that the data belongs to
	Step     Step   `json:"step,omitempty"`
	Rebuilds int    `json:"rebuilds,omitempty"`
	// Pending is the timeline that a fresh clone or rewind must follow to become consistent; 0 once it is.
	Pending uint32 `json:"pending,omitempty"`
}

// Step is an operation that leaves the data directory unusable until it completes.
type Step string

// Steps.
const (
	Creating   Step = "create"
	Rewinding  Step = "rewind"
	discarding Step = "discard" // a complete clone is in CloneDir, and the old data is being deleted
	installing Step = "install" // the clone is being moved into place
)

// CloneDir receives a clone. It is inside the data directory, which is usually a mount point that cannot be renamed.
const CloneDir = ".holdfast-clone"

// Open loads the state, and opens the data directory for the server's user.
func (b *Base) Open() (err error) {
	if err := database.LoadState(b.statePath(), &b.State); err != nil {
		return err
	}
	if b.State.ID != b.ID {
		b.State = State{}
	}
	if err := os.MkdirAll(b.DataDir, 0o755); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}
	if b.Data, err = os.OpenRoot(b.DataDir); err != nil {
		return err
	}
	if err := errors.Join(b.Own(b.Data, "."), b.Data.Chmod(".", 0o700)); err != nil {
		return fmt.Errorf("give the data directory to the server's user: %w", err)
	}
	return nil
}

func (b *Base) statePath() string { return filepath.Join(b.StateDir, string(b.Engine)+".json") }

// Save durably records the state of this database's data directory.
func (b *Base) Save(s State) error {
	if b.State.Step == Creating {
		if err := b.syncAll(); err != nil {
			return err
		}
	}
	s.ID = b.ID
	if err := database.SaveState(b.statePath(), s); err != nil {
		return err
	}
	b.State = s
	return nil
}

// Advance records the step that is in progress, or with "" that it is complete.
func (b *Base) Advance(next Step) error {
	s := b.State
	s.Step = next
	return b.Save(s)
}

// Complete reports whether the data directory belongs to this database, and no step is in progress.
func (b *Base) Complete() bool { return b.State.ID == b.ID && b.State.Step == "" }

// InstallClone replaces the data with the complete clone in CloneDir, which was made for o. Its errors are fatal.
func (b *Base) InstallClone(o database.Orders) error {
	if err := b.Save(State{Step: discarding, Rebuilds: o.Rebuilds, Pending: o.Timeline}); err != nil {
		return Fatal(err)
	}
	return Fatal(b.Recover())
}

// Recover completes an interrupted InstallClone, or deletes an incomplete clone. It can be interrupted and repeated at any point.
func (b *Base) Recover() error {
	if b.State.Step == discarding {
		if err := b.EmptyData(CloneDir); err != nil {
			return err
		}
		if err := b.Advance(installing); err != nil {
			return err
		}
	}
	if b.State.Step != installing {
		return b.Data.RemoveAll(CloneDir)
	}
	if b.Exists(CloneDir) {
		names, err := b.Entries(CloneDir)
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := b.Data.Rename(filepath.Join(CloneDir, name), name); err != nil {
				return err
			}
		}
	}
	if err := errors.Join(b.Data.RemoveAll(CloneDir), b.SyncDir(".")); err != nil {
		return err
	}
	return b.Advance("")
}

// ErrForeign returns the error for a data directory that a clone must not replace, because it holds what.
func ErrForeign(what string) error {
	return Expensive(fmt.Errorf("the volume on this node holds %s: to delete that and copy the primary, use holdfast db rebuild", what))
}

// Replaceable reports whether the data directory is known to hold nothing but an older copy of this database, or an operator
// has asked for a rebuild.
func (b *Base) Replaceable(o database.Orders) bool {
	return b.State.ID == b.ID || o.Rebuilds > b.State.Rebuilds || b.RequireEmpty() == nil
}

// RequireEmpty returns an error unless the data directory is empty.
func (b *Base) RequireEmpty() error {
	names, err := b.Entries(".")
	if err == nil && len(names) > 0 {
		err = fmt.Errorf("%s holds no database, but is not empty (it has %s): make a subdirectory the data directory, or use another volume", b.DataDir, names[0])
	}
	return err
}

// EmptyData deletes everything in the data directory except keep.
func (b *Base) EmptyData(keep ...string) error {
	names, err := b.Entries(".")
	for _, name := range names {
		if err == nil && !slices.Contains(keep, name) {
			err = b.Data.RemoveAll(name)
		}
	}
	return errors.Join(err, b.SyncDir("."))
}

// Own gives a file to the server's user.
func (b *Base) Own(dir *os.Root, name string) error {
	if b.Owner == nil {
		return nil
	}
	return dir.Lchown(name, int(b.Owner.Uid), int(b.Owner.Gid))
}

// Exists reports whether there is such a file below the data directory.
func (b *Base) Exists(name string) bool {
	_, err := b.Data.Lstat(name)
	return err == nil
}

// Entries lists a directory below the data directory, sorted.
func (b *Base) Entries(dir string) ([]string, error) {
	found, err := fs.ReadDir(b.Data.FS(), dir)
	var names []string
	for _, entry := range found {
		if entry.Name() != "lost+found" {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// WriteData atomically and durably replaces a file below the data directory. A running server never sees it with another owner.
func (b *Base) WriteData(name, text string) error {
	tmp := filepath.Join(filepath.Dir(name), ".new-"+filepath.Base(name))
	f, err := b.Data.OpenFile(tmp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err := errors.Join(err, b.Own(b.Data, tmp), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, b.Data.Remove(tmp))
	}
	if err := b.Data.Rename(tmp, name); err != nil {
		return err
	}
	return b.SyncDir(filepath.Dir(name))
}

// SyncDir flushes a directory or file below the data directory.
func (b *Base) SyncDir(name string) error {
	dir, err := b.Data.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// syncAll flushes the data directory's file system. An image's entrypoint edits the configuration without flushing it, so a power
// cut would leave a database that counts as created and cannot start.
func (b *Base) syncAll() error {
	dir, err := b.Data.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close())
}

// LogLimit returns how much log a member may retain for others, in bytes: a tenth of its disk, and at least 64 MiB.
func (b *Base) LogLimit() (uint64, error) {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(b.DataDir, &disk); err != nil {
		return 0, fmt.Errorf("measure the data directory's disk: %w", err)
	}
	return max(disk.Blocks*uint64(disk.Bsize)/10, 64<<20), nil
}

// RunPath returns the path of a file in the run directory.
func (b *Base) RunPath(name string) string { return filepath.Join(b.RunDir, name) }

// WriteRunFile atomically replaces a file in the run directory that only the server's user can read.
func (b *Base) WriteRunFile(name, text string) error {
	dir, err := os.OpenRoot(b.RunDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.WriteFile(name+".new", []byte(text), 0o600); err != nil {
		return err
	}
	if err := b.Own(dir, name+".new"); err != nil {
		return err
	}
	return dir.Rename(name+".new", name)
}

// KeepDiverged durably copies log files from the data directory to diverged/label in the state directory, for an operator to
// inspect, and says so in a notice. It deletes copies that are older than 30 days.
func (b *Base) KeepDiverged(label string, names []string) error {
	parent := filepath.Join(b.StateDir, "diverged")
	dir := filepath.Join(parent, label)
	err := os.MkdirAll(dir, 0o700)
	for _, name := range names {
		if err == nil {
			err = b.copyOut(name, filepath.Join(dir, filepath.Base(name)))
		}
	}
	if err != nil {
		return Expensive(fmt.Errorf("keep the diverged log: %w", err))
	}
	b.Notice("log that the primary does not have was kept in " + dir)
	if err := pruneDiverged(parent); err != nil {
		b.Log.Warn("delete old diverged log", "err", err)
	}
	return errors.Join(durable.SyncDir(parent), durable.SyncDir(b.StateDir))
}

// divergedRetention is how long diverged log is kept at least.
const divergedRetention = 30 * 24 * time.Hour

func pruneDiverged(dir string) error {
	all, err := os.ReadDir(dir)
	for _, entry := range all {
		if info, statErr := entry.Info(); statErr == nil && time.Since(info.ModTime()) > divergedRetention {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
		}
	}
	return err
}

func (b *Base) copyOut(name, path string) error {
	from, err := b.Data.Open(name)
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(to, from)
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(err, os.Remove(to.Name()))
	}
	return durable.Rename(to.Name(), path)
}

// Size implements database.Engine. It returns the used space of the data directory's disk, or 0 if that is unknown.
func (b *Base) Size() uint64 {
	disk, _ := diskspace.Of(b.DataDir)
	return uint64(disk.Size - disk.Free)
}

// Free returns the space on the data directory's disk that the server can use, in bytes, or the maximum if that is unknown. It
// is safe for concurrent use.
func (b *Base) Free() uint64 {
	disk, err := diskspace.Of(b.DataDir)
	if err != nil {
		return math.MaxUint64
	}
	return uint64(disk.Free)
}
