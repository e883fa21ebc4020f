package daemon

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast"
)

func TestOnlyARemovalByRecoveryKeepsTheState(t *testing.T) {
	for by, want := range map[string]int{"holdfast cluster recover on n1": 1, "holdfast cluster restore on n1": 1, "user ada": 0} {
		cfg := Config{DataDir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
		paths := []string{"etcd/etcd/member", "cluster/ca.key"}
		for _, path := range paths {
			if err := os.MkdirAll(cfg.dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := cfg.Leave(removedBy(&holdfast.Admission{By: by})); !errors.Is(err, holdfast.ErrConflict) {
			t.Fatal(err)
		}
		for _, path := range paths {
			kept, _ := filepath.Glob(cfg.dir("superseded-*/" + path))
			if _, err := os.Stat(cfg.dir(path)); err == nil || len(kept) != want {
				t.Errorf("removed by %s: %s is in place: %t, and kept in %v", by, path, err == nil, kept)
			}
		}
	}
}
