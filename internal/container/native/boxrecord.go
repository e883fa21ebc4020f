//go:build linux

package native

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/cgroup"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// childRecord identifies a waiting child, so that the next runtime can adopt it. It is valid only for the current boot.
type childRecord struct {
	Version   int    `json:"version"`
	Boot      string `json:"boot"`
	PID       int    `json:"pid"`
	StartTime uint64 `json:"startTime"`
	// For a sandbox only.
	Sandbox container.Sandbox `json:"sandbox,omitzero"`
	Mounts  map[string]int    `json:"mounts,omitempty"`
}

// boxVersion is the version of initproc's program format. A child understands only the format of
// the binary it was cloned from.
const boxVersion = initproc.Ops

func (r *Runtime) boxSocket(id string) string {
	return filepath.Join(r.cfg.RunDir, boxesDir, id+".sock")
}

func (r *Runtime) boxFile(id string) string {
	return filepath.Join(r.cfg.RunDir, boxesDir, id+".json")
}

// boxDir returns the directory for the state and writable layer of a sandbox and its container.
func (r *Runtime) boxDir(id string) string { return filepath.Join(r.cfg.Dir, id) }

// pipeDir returns the directory for a sandbox's standard stream FIFOs.
func (r *Runtime) pipeDir(id string) string { return filepath.Join(r.cfg.RunDir, pipesDir, id) }

// makeBoxDirs creates the sandbox's directories and FIFOs ahead of Start, since that is slow on a
// busy disk.
func (r *Runtime) makeBoxDirs(b *box) error {
	pipes := r.pipeDir(b.sandbox.ID)
	for _, dir := range []string{r.boxDir(b.sandbox.ID), pipes} {
		if err := os.Mkdir(dir, 0o700); err != nil {
			return fmt.Errorf("create sandbox directory: %w", err)
		}
	}
	return stdio.MakeFIFOs(pipes)
}

// makeUpper makes the directories of the writable layer.
func (r *Runtime) makeUpper(b *box) error {
	for _, name := range []string{"upper", "work"} {
		dir := filepath.Join(r.boxDir(b.sandbox.ID), name)
		if err := os.Mkdir(dir, 0o755); err != nil {
			return fmt.Errorf("create writable layer: %w", err)
		}
	}
	owner := int(b.sandbox.UIDs)
	if err := os.Chown(filepath.Join(r.boxDir(b.sandbox.ID), "upper"), owner, owner); err != nil {
		return fmt.Errorf("set owner of writable layer: %w", err)
	}
	return nil
}

// recordChild completes rec for the child rec.PID, and writes it to file. The write is not atomic. A file torn by a crash fails to
// decode, and its child is swept.
func (r *Runtime) recordChild(file string, rec childRecord) error {
	stat, err := pidfd.ReadStat(rec.PID)
	if err != nil {
		return err
	}
	rec.Version, rec.Boot, rec.StartTime = boxVersion, r.cfg.BootID, stat.StartTime
	data, err := json.Marshal(rec)
	if err != nil {
		return fmt.Errorf("encode %s: %w", file, err)
	}
	return os.WriteFile(file, data, 0o600)
}

// adoptChild connects to the child that a previous runtime recorded in file, and that listens at socket.
func (r *Runtime) adoptChild(file, socket string) (_ *child, rec childRecord, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, rec, err
	}
	if err := json.Unmarshal(data, &rec); err != nil {
		return nil, rec, fmt.Errorf("decode %s: %w", file, err)
	}
	if rec.Version != boxVersion || rec.Boot != r.cfg.BootID {
		return nil, rec, errors.New("the process is from a different boot or version")
	}
	c := &child{children: r.cfg.Children, pid: rec.PID, ctl: -1}
	if c.pidfd, err = openProcess(rec.PID, rec.StartTime); err != nil {
		return nil, rec, err
	}
	if c.ctl, err = connectControl(socket); err != nil {
		c.close()
		return nil, rec, fmt.Errorf("connect to process %d: %w", rec.PID, err)
	}
	c.children.Add(rec.PID)
	return c, rec, nil
}

// forgetBox removes the record and control socket of a used or discarded sandbox.
func (r *Runtime) forgetBox(id string) {
	for _, file := range []string{r.boxFile(id), r.boxSocket(id)} {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.cfg.Log.Warn("forget sandbox", "sandbox", id, "err", err)
		}
	}
}

// openBox adopts a sandbox created by a previous runtime.
func (r *Runtime) openBox(id string) (*box, error) {
	child, rec, err := r.adoptChild(r.boxFile(id), r.boxSocket(id))
	if err != nil {
		return nil, err
	}
	b := &box{sandbox: rec.Sandbox, mounts: rec.Mounts, child: child}
	if b.mnt, err = child.openNamespace("mnt"); err == nil {
		b.cgroup, err = cgroup.New(r.cfg.CgroupParent, id)
	}
	if err == nil && fileExists(filepath.Join(r.boxDir(rec.Sandbox.ID), recordFile)) {
		// The child would not be waiting if its container had started.
		err = errors.Join(errors.New("a start was interrupted"), os.RemoveAll(r.boxDir(rec.Sandbox.ID)))
	}
	if err != nil {
		b.close()
		return nil, err
	}
	r.ids.share(b.sandbox.UIDs)
	return b, nil
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// close closes this process's handles to the sandbox, which keeps waiting for the next runtime.
func (b *box) close() {
	b.child.close()
	if b.mnt >= 0 {
		unix.Close(b.mnt)
		b.mnt = -1
	}
}

// openProcess returns a pidfd for pid. It fails if the start time differs, which means the PID was
// reused.
func openProcess(pid int, startTime uint64) (int, error) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return -1, fmt.Errorf("open process %d: %w", pid, err)
	}
	if stat, err := pidfd.ReadStat(pid); err != nil || stat.StartTime != startTime {
		unix.Close(fd)
		return -1, fmt.Errorf("PID %d has been reused by another process", pid)
	}
	return fd, nil
}
