package e2e

import (
	"context"
	"flag"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

var overload = flag.Duration("overload", 0, "run TestOverloadRestartsNoDatabase for this long")

// Twenty busy processes per core starve three nodes. A server on a local volume keeps its process and every acknowledged write.
func TestOverloadRestartsNoDatabase(t *testing.T) {
	if *overload == 0 {
		t.Skip("takes every CPU for minutes: make overload")
	}
	a := deploy(t, three(t).Nodes[0], `name: shop
services:
  db:
    x-holdfast: {go: {dir: "`+repository(t)+`", package: ./internal/e2e/server}, route: {path: /, port: 8080}}
    user: "0"
    volumes: ["data:/data"]
volumes: {data: {}}
`)
	before := a.waitReady("db", 1)[0]
	ctx, cancel := context.WithTimeout(t.Context(), *overload)
	defer cancel()
	for range 20 * runtime.NumCPU() {
		busy := exec.CommandContext(ctx, "sh", "-c", "while :; do :; done")
		if err := busy.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = busy.Wait() })
	}
	var acknowledged atomic.Int64
	a.scribe(ctx, &acknowledged)
	if after := a.waitReady("db", 1)[0]; !sameReplica(before, after) {
		t.Errorf("replica %s was replaced by %s", before.ID, after.ID)
	}
	var notes string
	a.Eventually(time.Minute, "the server answers", func() (err error) { notes, err = a.get("/note"); return err })
	if last := lastNote(t, notes); last == 0 || last < acknowledged.Load() {
		t.Errorf("%d of %d acknowledged writes are there", last, acknowledged.Load())
	}
	t.Logf("%d writes; nodes were declared dead %d times", acknowledged.Load(), strings.Count(a.run("events"), " is dead: "))
}
