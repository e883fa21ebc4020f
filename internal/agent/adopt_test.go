package agent

import (
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A node reports memory pressure below a tenth of its memory, and clears it with hysteresis.
func TestMemoryPressure(t *testing.T) {
	for _, tt := range []struct {
		left       int64 // of 1000
		was, short bool
	}{{500, false, false}, {101, false, false}, {99, false, true}, {101, true, true}, {150, true, false}} {
		a := &Agent{memory: func() (int64, error) { return tt.left, nil }}
		if got := a.memoryPressure(&holdfast.Node{MemBytes: 1000, MemoryPressure: tt.was}); got != tt.short {
			t.Errorf("with %d left, after %v: %v", tt.left, tt.was, got)
		}
	}
}
