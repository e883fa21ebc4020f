package rules

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestDaemonStaysWiring limits the size of internal/daemon, where any code can reach any component.
func TestDaemonStaysWiring(t *testing.T) {
	const limit = 1500 // lines, without tests
	files, err := filepath.Glob(filepath.Join(root, "internal/daemon/*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("internal/daemon has no Go files: update this rule (%v)", err)
	}
	lines := 0
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		lines += bytes.Count(text, []byte("\n"))
	}
	if lines > limit {
		t.Errorf("internal/daemon has %d lines, want at most %d: move logic to the capability that it serves", lines, limit)
	}
}
