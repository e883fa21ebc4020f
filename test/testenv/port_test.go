package testenv

import (
	"fmt"
	"net"
	"testing"
)

// Without the reservation, Linux repeats a port within a few hundred calls.
func TestPortsAreDistinctAndCanBeBound(t *testing.T) {
	seen := map[uint16]bool{}
	for range 400 {
		port := Port(t)
		if seen[port] {
			t.Fatalf("port %d was returned twice", port)
		}
		seen[port] = true
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}
