package netlab

import (
	"context"
	"flag"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestPrintClocks is the program that TestSetClock runs on a node.
func TestPrintClocks(t *testing.T) {
	for began := time.Now(); flag.NArg() > 0; time.Sleep(5 * time.Millisecond) {
		fmt.Println(time.Now().Unix(), int64(time.Since(began)))
	}
}

func TestSetClock(t *testing.T) {
	n := New(t, "a")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer running.Wait()
	defer cancel()
	start := func() (expect func(offset time.Duration)) {
		var wall atomic.Int64
		running.Go(func() {
			n.Follow(ctx, func(line string) {
				var seconds int64
				var elapsed time.Duration
				if _, err := fmt.Sscan(line, &seconds, &elapsed); err != nil || elapsed.Abs() > time.Hour {
					t.Errorf("the program prints %q", line)
				}
				wall.Store(seconds)
			}, self, "-test.run=TestPrintClocks", n.Dir)
		})
		return func(offset time.Duration) {
			t.Helper()
			n.Eventually(time.Minute, fmt.Sprint("the clock is off by ", offset), func() error {
				if off := time.Until(time.Unix(wall.Load(), 0)); (off - offset).Abs() > time.Minute {
					return fmt.Errorf("it is off by %s", off)
				}
				return nil
			})
		}
	}
	early := start()
	early(0)
	n.SetClock(5 * time.Hour)
	early(5 * time.Hour)
	late := start()
	late(5 * time.Hour)
	for _, offset := range []time.Duration{-3 * time.Hour, 0} {
		n.SetClock(offset)
		early(offset)
		late(offset)
	}
}
