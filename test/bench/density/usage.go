package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/holdfast/holdfast/test/bench/procs"
	"github.com/holdfast/holdfast/test/netlab"
)

// usage is what a node uses. Memory is in bytes.
type usage struct {
	platform int64         // PSS of the platform's processes, and its files in the run directory
	servers  int64         // PSS of the containers' processes
	kernel   int64         // unreclaimable slab, stacks, page tables and per-CPU memory of the whole machine
	caches   int64         // reclaimable slab of the whole machine
	cpu      time.Duration // of the platform's running processes
}

func readUsage(t netlab.TB, node *netlab.Node) (u usage) {
	files, _ := node.Command("du", "-sxB1", node.RunDir()).Output() // it prints a total even if files disappear
	if _, err := fmt.Sscan(string(files), &u.platform); err != nil {
		t.Fatalf("measure run directory: %v", err)
	}
	for _, p := range procs.Of(t, node, "") {
		if strings.HasPrefix(p.Group, procs.Container) {
			u.servers += p.PSS
		} else {
			u.platform, u.cpu = u.platform+p.PSS, u.cpu+p.CPU
		}
	}
	meminfo, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"SUnreclaim", "KernelStack", "PageTables", "Percpu"} {
		u.kernel += procs.Field(meminfo, name)
	}
	u.caches = procs.Field(meminfo, "SReclaimable")
	return u
}

// memoryFigures compares an empty node with the same node running n containers.
func memoryFigures(empty, full usage, n int) []figure {
	each := func(bytes int64) float64 { return float64(bytes) / 1024 / float64(n) }
	return []figure{
		{"platform, KiB", each(full.platform)},
		{"platform less empty node, KiB", each(full.platform - empty.platform)},
		{"server, KiB", each(full.servers)},
		{"kernel, KiB", each(full.kernel - empty.kernel)},
		{"kernel caches, KiB", each(full.caches - empty.caches)},
	}
}
