package api

import (
	"io"
	"syscall"
)

// ExecSpec describes an additional process to run in a replica's container.
type ExecSpec struct {
	Args       []string `json:"args,omitempty"` // may be empty only for a one-off replica with Hold, to run its own command
	Env        []string `json:"env,omitempty"`  // added to the container's environment
	User       string   `json:"user,omitempty"`
	WorkingDir string   `json:"workingDir,omitempty"`
	TTY        bool     `json:"tty,omitempty"`
	Rows, Cols uint16   `json:",omitempty"`
	Privileged bool     `json:"privileged,omitempty"`
}

// Exec is a connection to a running process. Close kills a process started by Client.Exec, but only detaches from one
// opened by Client.Attach.
type Exec interface {
	Stdin() io.WriteCloser // nil when there is none
	Stdout() io.Reader     // with a TTY, all output
	Stderr() io.Reader     // nil with a TTY
	Resize(rows, cols uint16) error
	Signal(sig syscall.Signal) error
	// Wait returns the exit code after the process has exited and its output has been read.
	Wait() (int, error)
	Close() error
}
