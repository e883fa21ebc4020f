package build

import (
	"context"
	"os"
	"os/exec"
	"runtime"

	"golang.org/x/sys/unix"
)

// niceness is the builders' nice value. Under contention, servers get about ten times a builder's
// CPU share.
const niceness = 10

// runProcess runs cmd at low priority. Canceling ctx terminates its process group.
func runProcess(ctx context.Context, cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &unix.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid = true
	// If this process is killed, SIGTERM lets the builder undo its mounts. Pdeathsig is tied to the
	// parent thread, so lock it.
	cmd.SysProcAttr.Pdeathsig = unix.SIGTERM
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := cmd.Start(); err != nil {
		return err
	}
	_ = unix.Setpriority(unix.PRIO_PGRP, cmd.Process.Pid, niceness) // it may have exited already
	defer context.AfterFunc(ctx, func() { _ = unix.Kill(-cmd.Process.Pid, unix.SIGTERM) })()
	return cmd.Wait()
}

// ownMounts gives a builder a private mount namespace when running as root, so that its mounts do
// not outlive it.
func ownMounts() *unix.SysProcAttr {
	if os.Geteuid() != 0 {
		return &unix.SysProcAttr{}
	}
	return &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
}
