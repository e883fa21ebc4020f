//go:build linux

package stdio

import (
	"errors"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func openFIFOs(t *testing.T) (s *Streams, theirs Files, logPath string) {
	t.Helper()
	dir := t.TempDir()
	log, logPath := newLog(t, container.Log{})
	if err := MakeFIFOs(dir); err != nil {
		t.Fatal(err)
	}
	s, theirs, err := OpenFIFOs(dir, true, log)
	t.Cleanup(theirs.Close)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	s.Start(nil, nil)
	return s, theirs, logPath
}

// A process outside the container may hold both outputs open after the container has exited.
func TestFinishDoesNotWaitForLeakedOutputs(t *testing.T) {
	s, theirs, path := openFIFOs(t)
	theirs.Stdout.WriteString("last words\n")
	s.Finish()
	if got := strings.Join(texts(t, path), "|"); got != "last words" {
		t.Errorf("logged %q", got)
	}
}

func TestAttachAfterStdinIsClosed(t *testing.T) {
	s, theirs, _ := openFIFOs(t)
	first, err := s.Attach(MainProcess{})
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	io.WriteString(first.Stdin(), "input")
	if err := first.Stdin().Close(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(theirs.Stdin); err != nil || string(got) != "input" {
		t.Errorf("the container read %q, %v", got, err)
	}
	second, err := s.Attach(MainProcess{})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	if second.Stdin() != nil {
		t.Error("the second client got a stdin")
	}
}

func TestAttachToAFinishedTerminalIsNotFound(t *testing.T) {
	s, _, _ := openFIFOs(t)
	var err error
	if s.terminal, err = os.Open(os.DevNull); err != nil {
		t.Fatal(err)
	}
	s.Close()
	if _, err := s.Attach(MainProcess{}); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("got %v", err)
	}
}
