package daemon

import (
	"os"
	"path/filepath"
	"testing"
)

func TestASlowSystemdIsNotTakenForARunningOne(t *testing.T) {
	t.Setenv("PATH", t.TempDir()+":"+os.Getenv("PATH"))
	systemctl := filepath.Join(filepath.SplitList(os.Getenv("PATH"))[0], "systemctl")
	if err := os.WriteFile(systemctl, []byte("#!/bin/sh\nsleep 6; echo stopping; exit 1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if !machineIsStopping(t.Context()) {
		t.Error("the agent would leave its containers for systemd to kill")
	}
}
