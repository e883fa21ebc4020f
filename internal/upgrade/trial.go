package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Trial is a pending upgrade. The new build stays if the node becomes ready with it, and is rolled
// back otherwise. The new build runs its own trial from its first moment; the old build has only
// checked that it can be executed.
type Trial struct {
	Program string `json:"program"` // path of the executable; the previous one is next to it
	Sum     string `json:"sum"`
	Starts  int    `json:"starts"`
	Failed  string `json:"failed,omitempty"` // why it was rolled back

	deadline *time.Timer // rolls back; nil if this process is not on trial
}

// trialStarts is how often a new build may start without making the node ready.
const trialStarts = 3

func (cfg Config) trialFile() string { return filepath.Join(cfg.DataDir, "trial.json") }

// BeginTrial continues the pending trial if this process runs the build on trial. Otherwise it
// returns the record of the last failed trial, or an empty one. After too many starts it rolls
// back, and then returns only if that fails.
func (cfg Config) BeginTrial() (*Trial, error) {
	t := &Trial{}
	text, err := os.ReadFile(cfg.trialFile())
	if err == nil {
		err = json.Unmarshal(text, t)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			cfg.Log.Warn("cannot read the upgrade trial record; keeping this build", "err", err)
		}
		return &Trial{}, nil
	}
	own, err := ownSum()
	if err != nil || own != t.Sum || t.Failed != "" {
		return t, err
	}
	if t.Starts++; t.Starts > trialStarts {
		return nil, t.rollback(cfg, fmt.Sprintf("it exited %d times before the node was ready", trialStarts))
	}
	if err := t.write(cfg); err != nil {
		return nil, err
	}
	t.deadline = time.AfterFunc(cfg.Timeout, func() {
		err := t.rollback(cfg, fmt.Sprintf("the node was not ready within %s", cfg.Timeout))
		cfg.Log.Error("roll back to the previous build", "err", err)
	})
	return t, nil
}

// ConfirmTrial waits until the node is ready, and then makes the upgrade permanent. Without a
// pending trial it returns nil.
func (u *Upgrader) ConfirmTrial(ctx context.Context) error {
	t := u.trial
	if t.deadline == nil {
		return nil
	}
	for !u.node.Ready(ctx) {
		if err := pause.For(ctx, time.Second); err != nil {
			return err
		}
	}
	if !t.deadline.Stop() {
		return nil // the rollback has begun
	}
	t.deadline = nil
	u.cfg.Log.Info("upgrade confirmed; keeping this build")
	return os.Remove(u.cfg.trialFile())
}

// rollback restores the previous executable and executes it. It returns only on failure.
func (t *Trial) rollback(cfg Config, why string) error {
	cfg.Log.Error("upgrade failed; rolling back to the previous build", "why", why)
	t.Failed = why
	if err := t.write(cfg); err != nil {
		return err
	}
	if err := durable.Rename(t.Program+previousSuffix, t.Program); err != nil {
		return fmt.Errorf("restore the previous binary: %w", err)
	}
	return Exec()
}

func (t *Trial) write(cfg Config) error {
	text, err := json.Marshal(t)
	if err == nil {
		err = durable.Write(cfg.trialFile(), text)
	}
	if err != nil {
		return fmt.Errorf("save the upgrade trial record: %w", err)
	}
	return nil
}
