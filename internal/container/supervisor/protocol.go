//go:build linux

package supervisor

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// request is a call to a container.Runtime method or a supervisor operation.
type request struct {
	Op      string                    `json:"op"`
	ID      string                    `json:"id,omitempty"`
	Signal  int                       `json:"signal,omitempty"`
	Prewarm *container.SandboxOptions `json:"park,omitempty"`
	Spec    *container.Spec           `json:"spec,omitempty"`
	Exec    *container.ExecSpec       `json:"exec,omitempty"`
	Binary  string                    `json:"binary,omitempty"` // for upgrade
	Fence   *Fence                    `json:"fence,omitempty"`
}

// reply is the response to a request. A watch gets many.
type reply struct {
	Err    *holdfast.WireError `json:"err,omitempty"`
	Result json.RawMessage     `json:"result,omitempty"`
}

// Messages on a process connection, after the reply to exec or attach.
type (
	// toProcess is sent by the client. Replies come in order.
	toProcess struct {
		Signal     int  `json:"signal,omitempty"`
		CloseStdin bool `json:"closeStdin,omitempty"`
	}
	// fromProcess is either the reply to a toProcess or the process's exit status.
	fromProcess struct {
		Ended    bool                `json:"ended,omitempty"`
		ExitCode int                 `json:"exitCode,omitempty"`
		Err      *holdfast.WireError `json:"err,omitempty"`
	}
)

// streamSet lists the stream descriptors that accompany a reply, in field order.
type streamSet struct {
	Stdin    bool `json:"stdin,omitempty"`
	Stdout   bool `json:"stdout,omitempty"`
	Stderr   bool `json:"stderr,omitempty"`
	Terminal bool `json:"terminal,omitempty"`
}

func packFiles(f stdio.Files) (set streamSet, files []*os.File) {
	for _, s := range []struct {
		has  *bool
		file *os.File
	}{{&set.Stdin, f.Stdin}, {&set.Stdout, f.Stdout}, {&set.Stderr, f.Stderr}, {&set.Terminal, f.Terminal}} {
		if *s.has = s.file != nil; *s.has {
			files = append(files, s.file)
		}
	}
	return set, files
}

func unpackFiles(set streamSet, files []*os.File) (f stdio.Files, err error) {
	for _, s := range []struct {
		has bool
		to  **os.File
	}{{set.Stdin, &f.Stdin}, {set.Stdout, &f.Stdout}, {set.Stderr, &f.Stderr}, {set.Terminal, &f.Terminal}} {
		if !s.has {
			continue
		}
		if len(files) == 0 {
			return f, fmt.Errorf("a descriptor is missing")
		}
		*s.to, files = files[0], files[1:]
	}
	closeFiles(files)
	return f, nil
}
