package agent

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/logfile"
)

// SpawnSelf runs this program with args in a new session, detached from the terminal. Output is
// appended to logFile.
func SpawnSelf(args []string, logFile string) (command.Spawned, error) {
	self, err := os.Executable()
	if err != nil {
		return command.Spawned{}, fmt.Errorf("locate the holdfast binary: %w", err)
	}
	cmd := exec.Command(self, args...)
	cmd.Dir = "/"
	release, err := logfile.Attach(cmd, logFile)
	if err != nil {
		return command.Spawned{}, err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return command.Spawned{}, err
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	return command.Spawned{PID: cmd.Process.Pid, Done: done}, nil
}
