//go:build linux

package native

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

const (
	recordFile    = "state.json" // in a sandbox's directory
	recordVersion = 1
)

// record is a container's stored state, used for adoption. It lives in the sandbox's directory.
type record struct {
	Version   int                 `json:"version"`
	Boot      string              `json:"boot"`
	StartTime uint64              `json:"startTime"` // of the main process, in ticks since boot
	Status    container.Status    `json:"status"`
	Log       container.Log       `json:"log"`
	Process   *specs.Process      `json:"process"`           // inherited by Exec
	Hold      bool                `json:"hold,omitempty"`    // Exec inherits Process.Args too
	Seccomp   *specs.LinuxSeccomp `json:"seccomp,omitempty"` // inherited by Exec
	User      string              `json:"user,omitempty"`    // resolved again for each Exec
	Groups    []string            `json:"groups,omitempty"`
	Slots     slots               `json:"slots,omitzero"` // its descriptors in the fd store
}

// write atomically replaces the file at path with the record, and fsyncs it if sync is set. An exit
// status must survive a power loss; a running container would not survive one anyway.
func (rec *record) write(path string, sync bool) error {
	data, err := json.Marshal(rec)
	if err != nil {
		return fmt.Errorf("encode record: %w", err)
	}
	if sync {
		return durable.Write(path, data)
	}
	if err := os.WriteFile(path+".new", data, 0o600); err != nil {
		return fmt.Errorf("write record: %w", err)
	}
	return os.Rename(path+".new", path)
}

func (rec *record) remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove record: %w", err)
	}
	return nil
}

func readRecord(path string) (*record, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	rec := &record{}
	if err := json.Unmarshal(data, rec); err != nil {
		return nil, fmt.Errorf("decode record: %w", err)
	}
	if rec.Version != recordVersion {
		return nil, fmt.Errorf("unsupported record version %d", rec.Version)
	}
	return rec, nil
}
