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

// Trial is of a build that an upgrade has put in the place of another: it stays if the node gets whole with it, and else the node goes back.
// The build looks after that itself, from its first moment on; that it starts at all was seen before it got its place.
type Trial struct {
	Program string `json:"program"` // its path; the former one is beside it
	Sum     string `json:"sum"`
	Starts  int    `json:"starts"`
	Failed  string `json:"failed,omitempty"` // why the node went back

	deadline *time.Timer // ends it; nil for a process that is not tried
}

// trialStarts is how often a build may end before the node is whole.
const trialStarts = 3

func (cfg Config) trialFile() string { return filepath.Join(cfg.DataDir, "trial.json") }

// BeginTrial goes on with the trial that was begun, if this process is of the build that is tried. Of the last one that failed it returns what
// is known. An error comes after a trial that failed just now.
func (cfg Config) BeginTrial() (*Trial, error) {
	t := &Trial{}
	text, err := os.ReadFile(cfg.trialFile())
	if err == nil {
		err = json.Unmarshal(text, t)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			cfg.Log.Warn("whether this build is tried is not known: it stays", "err", err)
		}
		return &Trial{}, nil
	}
	own, err := ownSum()
	if err != nil || own != t.Sum || t.Failed != "" {
		return t, err
	}
	if t.Starts++; t.Starts > trialStarts {
		return nil, t.rollback(cfg, fmt.Sprintf("it ended %d times before the node was whole", trialStarts))
	}
	if err := t.write(cfg); err != nil {
		return nil, err
	}
	t.deadline = time.AfterFunc(cfg.Timeout, func() {
		err := t.rollback(cfg, fmt.Sprintf("the node was not whole within %s", cfg.Timeout))
		cfg.Log.Error("the former build cannot take its place again", "err", err)
	})
	return t, nil
}

// ConfirmTrial ends t well, once the node is whole.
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
		return nil // it is going back just now
	}
	t.deadline = nil
	u.cfg.Log.Info("this build works here, and stays")
	return os.Remove(u.cfg.trialFile())
}

// rollback makes this process that of the former build. It returns only with an error.
func (t *Trial) rollback(cfg Config, why string) error {
	cfg.Log.Error("this build does not work here: the node goes back to the former one", "why", why)
	t.Failed = why
	if err := t.write(cfg); err != nil {
		return err
	}
	if err := durable.Rename(t.Program+previousSuffix, t.Program); err != nil {
		return fmt.Errorf("put the former program back: %w", err)
	}
	return Exec()
}

func (t *Trial) write(cfg Config) error {
	text, err := json.Marshal(t)
	if err == nil {
		err = durable.Write(cfg.trialFile(), text)
	}
	if err != nil {
		return fmt.Errorf("write down how another build does: %w", err)
	}
	return nil
}
