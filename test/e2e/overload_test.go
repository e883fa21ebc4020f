package e2e

import (
	"context"
	"flag"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
)

var overload = flag.Duration("overload", 0, "run TestOverloadRestartsNoDatabase for this long")

// Twenty busy processes per core starve three nodes that run the arcade. PostgreSQL, with its health check, keeps its process and
// every acknowledged transaction.
func TestOverloadRestartsNoDatabase(t *testing.T) {
	if *overload == 0 {
		t.Skip("takes every CPU for minutes: make run SUITE=overload")
	}
	l := newLedger(deployPlainArcade(t, three(t).Nodes[0]))
	before := l.waitReady("db", 1)[0]
	l.during("the overload", func() {
		ctx, cancel := context.WithTimeout(t.Context(), *overload)
		defer cancel()
		var busy sync.WaitGroup
		for range 20 * runtime.NumCPU() {
			busy.Go(func() {
				if err := exec.CommandContext(ctx, "sh", "-c", "while :; do :; done").Run(); ctx.Err() == nil {
					t.Errorf("a busy process ended early: %v", err)
				}
			})
		}
		busy.Wait()
	})
	if after := l.waitReady("db", 1)[0]; !sameReplica(before, after) {
		t.Errorf("replica %s was replaced by %s", before.ID, after.ID)
	}
	t.Logf("nodes were declared dead %d times", strings.Count(l.app.run("events", "-p", "arcade"), " is dead: "))
}
