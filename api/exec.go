package api

import (
	"io"
	"syscall"
)

// ExecSpec is a process to run beside the container's first.
type ExecSpec struct {
	Args       []string `json:"args,omitempty"` // none: those of a container with Hold
	Env        []string `json:"env,omitempty"`  // added to the container's own
	User       string   `json:"user,omitempty"`
	WorkingDir string   `json:"workingDir,omitempty"`
	TTY        bool     `json:"tty,omitempty"`
	Rows, Cols uint16   `json:",omitempty"`
	Privileged bool     `json:"privileged,omitempty"`
}

// Exec is a running process's streams. Close ends the connection and kills an Exec'd process, not an attached one.
type Exec interface {
	Stdin() io.WriteCloser // nil when there is none
	Stdout() io.Reader     // with a TTY, all output
	Stderr() io.Reader     // nil with a TTY
	Resize(rows, cols uint16) error
	Signal(sig syscall.Signal) error
	// Wait returns the exit code once the process ended and its output was read.
	Wait() (int, error)
	Close() error
}
