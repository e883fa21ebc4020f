package fake

import (
	"bytes"
	"os"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/stdio"
)

// output copies a program's output to the log and to attached clients.
type output struct {
	log            *stdio.Log
	stdout, stderr *stdio.Stream

	mu     sync.Mutex // serializes writes and close
	closed bool
}

func newOutput(opt container.Log) *output {
	log := stdio.NewLog(opt, time.Now)
	return &output{log: log, stdout: stdio.NewStream("stdout", nil, log), stderr: stdio.NewStream("stderr", nil, log)}
}

// stream is one stream of an output.
type stream struct {
	output *output
	to     *stdio.Stream
}

// Write implements io.Writer.
func (s stream) Write(p []byte) (int, error) {
	s.output.mu.Lock()
	defer s.output.mu.Unlock()
	if s.output.closed {
		return 0, os.ErrClosed
	}
	return s.to.Write(p)
}

// close flushes the output and rejects further writes.
func (o *output) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	o.stdout.Run() // without a source, it only ends the stream
	o.stderr.Run()
	o.log.Close()
}

// buffer is a pipe that never blocks its writer.
type buffer struct {
	mu     sync.Mutex
	more   sync.Cond
	data   bytes.Buffer
	closed bool
}

func newBuffer() *buffer {
	b := &buffer{}
	b.more.L = &b.mu
	return b
}

// Write implements io.Writer.
func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.more.Broadcast()
	return b.data.Write(p)
}

func (b *buffer) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.more.Broadcast()
}

// Read implements io.Reader.
func (b *buffer) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.data.Len() == 0 && !b.closed {
		b.more.Wait()
	}
	return b.data.Read(p)
}
