package health

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

func TestDiskTellsHungFromBusy(t *testing.T) {
	const hung = "the disk of /data does not complete writes"
	for _, c := range []struct {
		name    string
		latency time.Duration // of each probe
		busy    bool          // the device completes other writes
		err     error
		want    string // the first problem
	}{
		{name: "healthy"},
		{name: "slow", latency: 4 * time.Second},
		{name: "busy", latency: 40 * time.Second, busy: true},
		{name: "full", err: unix.ENOSPC},
		{name: "out of descriptors", err: unix.EMFILE},
		{name: "hung", latency: 10 * time.Second, want: hung},
		{name: "starved", latency: 90 * time.Second, busy: true, want: hung},
		{name: "failed", err: unix.EIO, want: "the disk of /data returns I/O errors"},
		{name: "read-only", err: unix.EROFS, want: "the disk of /data is read-only"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, mended := &Disk{Dir: "/data"}, time.Now().Add(2*time.Minute)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				go d.watch(ctx, func() error {
					if time.Now().After(mended) {
						return nil
					}
					time.Sleep(c.latency)
					return c.err
				}, func() string { return fmt.Sprint(c.busy && time.Now().Unix()%2 == 0) })
				got := ""
				for ; got == "" && time.Now().Before(mended); time.Sleep(probeStep) {
					got, _ = d.Problem()
				}
				if got != c.want {
					t.Errorf("the problem is %q, want %q", got, c.want)
				}
				time.Sleep(5 * time.Minute)
				if got, known := d.Problem(); got != "" || !known {
					t.Errorf("after the repair, the problem is %q (known: %t)", got, known)
				}
			})
		})
	}
}

func TestDiskProbesEachMountOnce(t *testing.T) {
	parent := t.TempDir()
	child := filepath.Join(parent, "volumes")
	if err := os.Mkdir(child, 0o700); err != nil {
		t.Fatal(err)
	}
	for d, want := range map[*Disk]bool{{Dir: parent}: true, {Dir: child, Parent: parent}: false} {
		if err := d.probe(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(d.Dir, probeFile)); (err == nil) != want {
			t.Errorf("the probe's file in %s: %v", d.Dir, err)
		}
	}
}
