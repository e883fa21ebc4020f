//go:build linux

package stdio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Streams are a runtime's ends of a container's standard streams. Without a terminal, the outputs are FIFOs that the container holds
// open read-write. Its writes therefore still succeed if this process dies, and the next runtime reopens the FIFOs by name.
type Streams struct {
	log      *Log
	outputs  []*Stream // stdout, and stderr unless there is a terminal
	terminal *os.File  // the master, or nil
	started  atomic.Bool
	closed   atomic.Bool

	mu    sync.Mutex
	stdin *os.File // nil if there is none, or it is closed
}

var outputNames = []string{"stdout", "stderr"}

// MakeFIFOs creates the FIFOs for OpenFIFOs in dir.
func MakeFIFOs(dir string) error {
	for _, name := range outputNames {
		if err := makeFIFO(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// makeFIFO creates a FIFO with mode 0666, so that any container user can reopen it as /dev/stdout.
func makeFIFO(path string) error {
	if err := unix.Mkfifo(path, 0o666); err != nil {
		return fmt.Errorf("create pipe: %w", err)
	}
	return os.Chmod(path, 0o666)
}

// OpenFIFOs opens the streams of a container that is about to start. The caller passes theirs to the container, and closes it even
// after an error. Without withStdin, the container reads /dev/null.
func OpenFIFOs(dir string, withStdin bool, log *Log) (_ *Streams, theirs Files, err error) {
	if theirs.Stdout, err = openBlocking(filepath.Join(dir, "stdout"), unix.O_RDWR); err != nil {
		return nil, theirs, err
	}
	if theirs.Stderr, err = openBlocking(filepath.Join(dir, "stderr"), unix.O_RDWR); err != nil {
		return nil, theirs, err
	}
	var stdin *os.File
	if withStdin {
		stdin, theirs.Stdin, err = openInput(filepath.Join(dir, "stdin"))
	} else {
		theirs.Stdin, err = openBlocking(os.DevNull, unix.O_RDONLY)
	}
	if err != nil {
		return nil, theirs, err
	}
	s, err := ReopenFIFOs(dir, stdin, log)
	return s, theirs, err
}

// openInput creates the stdin FIFO and opens both of its ends.
func openInput(path string) (ours, theirs *os.File, err error) {
	if err := makeFIFO(path); err != nil {
		return nil, nil, err
	}
	if theirs, err = openBlocking(path, unix.O_RDONLY); err != nil {
		return nil, nil, err
	}
	ours, err = os.OpenFile(path, os.O_WRONLY, 0)
	return ours, theirs, err
}

// openBlocking opens a file in blocking mode, which programs expect. It does not wait for a FIFO's other end.
func openBlocking(path string, access int) (*os.File, error) {
	fd, err := unix.Open(path, access|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	if err := unix.SetNonblock(fd, false); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

// ReopenFIFOs opens the streams of a running container. stdin is the write end of its input, or nil. After an error, the result is
// valid but has lost an output, which the container does not notice.
func ReopenFIFOs(dir string, stdin *os.File, log *Log) (s *Streams, err error) {
	s = &Streams{log: log, stdin: stdin}
	for _, name := range outputNames {
		f, openErr := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|unix.O_NONBLOCK, 0)
		s.outputs = append(s.outputs, NewStream(name, f, log))
		err = errors.Join(err, openErr)
	}
	return s, err
}

// OpenTerminal returns the streams of a container with a terminal. It takes ownership of master, which is nil if the terminal is
// lost. After an error, the result is valid but has no output.
func OpenTerminal(master *os.File, log *Log) (*Streams, error) {
	f, err := Dup(master) // the stream closes its file at EOF, which must not hang up the terminal
	if master == nil {
		err = errors.New("the terminal is lost")
	}
	return &Streams{log: log, outputs: []*Stream{NewStream("stdout", f, log)}, terminal: master}, err
}

// Files returns the terminal and the write end of stdin. They still belong to s.
func (s *Streams) Files() Files {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Files{Stdin: s.stdin, Terminal: s.terminal}
}

// Start begins copying output. stdout and stderr, unless nil, receive it instead of the log and attached clients.
func (s *Streams) Start(stdout, stderr io.Writer) {
	for i, output := range s.outputs {
		output.Redirect = []io.Writer{stdout, stderr}[i]
		go output.Run()
	}
	s.started.Store(true)
}

// Finish waits until all output of an exited container is logged, and closes s.
func (s *Streams) Finish() {
	const timeout = 2 * time.Second // a process outside the container may hold a descriptor
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for _, output := range s.outputs {
		if output.Redirect != nil { // a slow writer must get all of the output
			<-output.Done()
		}
		select {
		case <-output.Done():
		case <-ctx.Done():
		}
	}
	s.Close()
}

// Close closes the runtime's ends and the log. The container keeps its own ends. It may be called more than once, and on nil.
func (s *Streams) Close() {
	if s == nil {
		return
	}
	s.closed.Store(true)
	for _, output := range s.outputs {
		output.Stop()
		if s.started.Load() {
			<-output.Done()
		}
	}
	s.closeStdin()
	s.terminal.Close()
	s.log.Close()
}

func (s *Streams) closeStdin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stdin.Close()
	s.stdin = nil
}

// MainProcess is a container's main process, for Attach.
type MainProcess struct {
	Signal func(syscall.Signal) error
	Wait   func() (exitCode int)
	// CloseStdin, if set, closes the runtime's other copies of stdin.
	CloseStdin func() error
}

// Attach connects a client to the streams and to p. It returns ErrNotFound if the container has just exited.
func (s *Streams) Attach(p MainProcess) (container.Exec, error) {
	a := &attached{streams: s, process: p}
	if err := a.open(); err != nil {
		a.Close()
		a.files.Close()
		if s.closed.Load() {
			err = holdfast.Errorf(holdfast.ErrNotFound, "it has exited")
		}
		return nil, fmt.Errorf("attach to container: %w", err)
	}
	return NewExec(a.files, a), nil
}

// attached is the Control of an attached client.
type attached struct {
	streams *Streams
	process MainProcess
	files   Files
}

func (a *attached) open() (err error) {
	s, pipes := a.streams, []**os.File{&a.files.Stdout, &a.files.Stderr}
	for i, output := range s.outputs {
		if *pipes[i], err = output.Attach(); err != nil {
			return err
		}
	}
	if a.files.Terminal, err = Dup(s.terminal); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.files.Stdin, err = Dup(s.stdin)
	return err
}

func (a *attached) Signal(sig syscall.Signal) error { return a.process.Signal(sig) }

func (a *attached) Wait() (int, error) { return a.process.Wait(), nil }

// CloseStdin permanently closes the runtime's end of stdin. The container reads EOF once all clients have closed theirs.
func (a *attached) CloseStdin() error {
	a.streams.closeStdin()
	if a.process.CloseStdin == nil {
		return nil
	}
	return a.process.CloseStdin()
}

func (a *attached) Close() error {
	pipes := []*os.File{a.files.Stdout, a.files.Stderr}
	for i, output := range a.streams.outputs {
		output.Detach(pipes[i])
	}
	return nil
}
