package cli

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/holdfast/holdfast/internal/sys/logfile"
)

// SpawnSelf starts this program again with args, detached from the terminal and the session, its output going to the end
// of logFile.
func SpawnSelf(args []string, logFile string) (Spawned, error) {
	self, err := os.Executable()
	if err != nil {
		return Spawned{}, fmt.Errorf("find this program: %w", err)
	}
	cmd := exec.Command(self, args...)
	cmd.Dir = "/"
	release, err := logfile.Attach(cmd, logFile)
	if err != nil {
		return Spawned{}, err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return Spawned{}, err
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	return Spawned{PID: cmd.Process.Pid, Done: done}, nil
}
