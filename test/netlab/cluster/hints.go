package main

import (
	"fmt"
	"io"
	"net/netip"

	"github.com/holdfast/holdfast/test/netlab"
)

// hints prints how to reach the nodes, deploy, and inject faults.
func (l *lab) hints(out io.Writer) error {
	nodes := l.segment.Nodes
	fmt.Fprintf(out, "\n%d nodes are a cluster. Talk to any of them:\n", len(nodes))
	for _, n := range nodes {
		fmt.Fprintf(out, "  %s --socket %s node ls     # %s, %s\n", l.bin, n.Socket(), n.Name, n.Address())
	}
	first, last := nodes[0], nodes[len(nodes)-1]
	do := l.bin + " --socket " + first.Socket()
	fmt.Fprintf(out, "\nDeploy the arcade; its images are built the first time, which takes minutes:\n"+
		"  make examples/arcade/secrets/db_password examples/arcade/secrets/jwt_key\n"+
		"  %s up -f examples/arcade/compose.yaml\n", do)
	if l.host != "" {
		fmt.Fprintf(out, "  curl http://%s/     http://%s/arena/     any node answers for all\n", first.Address(), last.Address())
	}
	fmt.Fprintf(out, "\nBreak it, and look:\n"+
		"  %[1]s kill %[2]s              cut its power     %[1]s boot %[2]s\n"+
		"  %[1]s cut %[3]s %[2]s            one direction     %[1]s isolate %[2]s\n"+
		"  %[1]s slow %[2]s 1mbit        also: lose %[2]s 30\n"+
		"  %[1]s -h                   more faults: disks, clocks, links, processes\n"+
		"  %[1]s heal                 everything passes again\n"+
		"  %[4]s node ls\n"+
		"  %[4]s plan --why web     why each replica is where it is\n"+
		"  %[4]s events -f\n"+
		"  make cluster-down                 remove all of it\n", l.self, last.Name, first.Name, do)
	return nil
}

// lastOf returns the segment's last usable address.
func lastOf(s *netlab.Segment) netip.Addr {
	addr := s.Prefix.Addr()
	for next := addr.Next(); s.Prefix.Contains(next.Next()); next = next.Next() {
		addr = next
	}
	return addr
}
