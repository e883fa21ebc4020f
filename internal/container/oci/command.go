//go:build linux

package oci

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// call runs the OCI runtime and turns its error message into an error. streams are the standard streams of the process that
// it creates, if it creates one.
func (r *Runtime) call(ctx context.Context, streams stdio.Files, command ...string) error {
	log, err := os.CreateTemp(r.path("run"), ".log-*")
	if err != nil {
		return fmt.Errorf("create log for %s: %w", r.cfg.Program, err)
	}
	log.Close()
	defer os.Remove(log.Name())
	args := append([]string{"--root", r.path("run"), "--log", log.Name(), "--log-format", "json"}, command...)
	cmd := exec.CommandContext(ctx, r.cfg.Program, args...)
	cmd.Dir = "/"
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if streams.Stdout != nil { // a pipe created by os/exec would stay open in the container
		cmd.Stdin, cmd.Stdout, cmd.Stderr = streams.Stdin, streams.Stdout, streams.Stderr
	}
	if err := r.run(cmd); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return holdfast.Errorf(holdfast.ErrInvalid, "%s %s: %s (%w)", cmd.Path, command[0], lastError(log.Name(), stderr.String()), err)
	}
	return nil
}

// orphanTimeout bounds killOrphans.
const orphanTimeout = 10 * time.Second

// killOrphans kills the commands for container id that a crashed Runtime left running. A create
// command would otherwise make the container again after it has been removed.
func (r *Runtime) killOrphans(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, orphanTimeout)
	defer cancel()
	root, last := "\x00--root\x00"+r.path("run")+"\x00", "\x00"+id+"\x00"
	for found := true; found; { // a command may fork before it is killed
		found = false
		files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
		for _, file := range files {
			args, _ := os.ReadFile(file) // empty if the process has exited
			if !bytes.Contains(args, []byte(root)) || !bytes.HasSuffix(args, []byte(last)) {
				continue
			}
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			if err := pidfd.Kill(ctx, pid); err != nil {
				return fmt.Errorf("kill leftover %s process %d: %w", r.cfg.Program, pid, err)
			}
			found = true
		}
	}
	return nil
}

// lastError returns the last error message in the OCI runtime's JSON log, or fallback.
func lastError(log, fallback string) string {
	text, err := os.ReadFile(log)
	if err != nil {
		return strings.TrimSpace(fallback)
	}
	words := strings.TrimSpace(fallback)
	for line := range bytes.Lines(text) {
		var entry struct{ Level, Msg string }
		if json.Unmarshal(line, &entry) == nil && (entry.Level == "error" || entry.Level == "fatal") {
			words = entry.Msg
		}
	}
	return words
}

// run starts cmd and waits for it.
func (r *Runtime) run(cmd *exec.Cmd) error {
	born := r.cfg.Children.BeginFork()
	err := r.begin(cmd)
	if err == nil {
		r.cfg.Children.Add(cmd.Process.Pid)
	}
	born()
	if err != nil {
		return err
	}
	defer r.cfg.Children.Remove(cmd.Process.Pid)
	return cmd.Wait()
}

// begin starts cmd. If the unified cgroup hierarchy must be hidden, it does so from a thread with a
// private mount namespace.
func (r *Runtime) begin(cmd *exec.Cmd) error {
	if !r.hideCgroup2 {
		return cmd.Start()
	}
	return kernel.OnThread(func() error {
		if err := hideUnified(); err != nil {
			return err
		}
		return cmd.Start()
	})
}

func hideUnified() error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("unshare mounts: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("make mounts slaves: %w", err)
	}
	if err := unix.Unmount("/sys/fs/cgroup/unified", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("hide the unified cgroup hierarchy: %w", err)
	}
	return nil
}
