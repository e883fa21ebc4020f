//go:build !linux

package build

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// runProcess runs cmd. Canceling ctx interrupts it, or kills it on Windows. The priority stays
// normal, because a client runs no servers.
func runProcess(ctx context.Context, cmd *exec.Cmd) error {
	cmd.WaitDelay = 5 * time.Second // its children may keep the output open
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() {
		if cmd.Process.Signal(os.Interrupt) != nil {
			_ = cmd.Process.Kill() // it may have exited already
		}
	})()
	return cmd.Wait()
}

// ownMounts returns no attributes: the builder mounts inside its virtual machine.
func ownMounts() *syscall.SysProcAttr { return nil }
