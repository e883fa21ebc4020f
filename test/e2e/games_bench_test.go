package e2e

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var games = flag.Bool("games", false, "run the long tests and measurements of game servers; `make run SUITE=games`")

// gameCluster returns three nodes, and another machine for the players.
func gameCluster(t *testing.T) (s *netlab.Segment, nodes []*netlab.Node, home *netlab.Node) {
	t.Helper()
	if !*games {
		t.Skip("make run SUITE=games")
	}
	s = netlab.Cluster(t, 3)
	s.StartAgents()
	nodes, home = slices.Clone(s.Nodes), netlab.New(t, "players")
	s.Attach(home)
	return s, nodes, home
}

func percentiles(all []time.Duration) (p50, p99 time.Duration) {
	slices.Sort(all)
	return all[len(all)/2].Round(time.Microsecond), all[len(all)*99/100].Round(time.Microsecond)
}

// Each allocation starts Teeworlds to refill the buffer, and each release stops one.
func TestGamesAllocationTime(t *testing.T) {
	_, nodes, _ := gameCluster(t)
	a := deploy(t, nodes[0], exampleFile(t, "teeworlds"))
	var clients []*api.Client
	for _, n := range nodes {
		clients = append(clients, api.Dial(n.Socket()))
		defer clients[len(clients)-1].Close()
	}
	var pace time.Duration // without it, the nodes are still removing the previous server
	measure := func(id string, i int, idle ...string) (took, start time.Duration) {
		a.fleetBecomes("ctf", idle...)
		time.Sleep(pace)
		began := time.Now()
		server, err := clients[i%3].Allocate(t.Context(), "teeworlds", id, holdfast.AllocationRequest{})
		took = time.Since(began)
		r, readErr := clients[0].Replica(t.Context(), server.Replica)
		if _, releaseErr := clients[i%3].ReleaseAllocation(t.Context(), "teeworlds", id); errors.Join(err, releaseErr) != nil {
			t.Fatal(err, readErr, releaseErr)
		}
		return took, r.Status.ReadyAt.Sub(r.Status.Started)
	}
	for _, pace = range []time.Duration{200 * time.Millisecond, 0} {
		var buffered []time.Duration
		for i := range 300 {
			took, _ := measure(fmt.Sprint("buffered-", pace, "-", i), i, "ready r1", "ready r1")
			buffered = append(buffered, took)
		}
		p50, p99 := percentiles(buffered)
		t.Logf("from the buffer, %d allocations, each %v after it is full: p50 %v, p99 %v", len(buffered), pace, p50, p99)
	}

	a.write(exampleFile(t, "teeworlds", "buffer: 2", "buffer: 0"))
	a.run("up")
	var starts, added []time.Duration
	for i := range 100 {
		took, start := measure(fmt.Sprint("cold-", i), i)
		starts, added = append(starts, start), append(added, took-start)
	}
	start, _ := percentiles(starts)
	p50, p99 := percentiles(added)
	t.Logf("from zero, %d allocations: the server's own start of %v, plus p50 %v, p99 %v", len(added), start, p50, p99)
}

// 1,000 requests with 100 IDs compete for 60 servers, while the leader's power is cut.
func TestGamesAllocateAcrossLeaderDeath(t *testing.T) {
	s, nodes, _ := gameCluster(t)
	leader, _, rest := choose(s, expectMembers(t, nodes[0], 3), true)
	const ids, repeats, most = 100, 10, 60
	a := deploy(t, rest[0], exampleFile(t, "teeworlds", "buffer: 2", "buffer: 10\n        join_timeout: 0s", "8310-8319", fmt.Sprint("8310-", 8309+most),
		"init: true", "init: true\n    deploy: {placement: {constraints: [node.hostname != "+leader.Name+"]}}"))
	var mu sync.Mutex
	var requests sync.WaitGroup
	answers, retries, cut := map[string][]string{}, 0, make(chan struct{})
	for i := range ids * repeats {
		requests.Go(func() {
			id := fmt.Sprint("match-", i%ids)
			for try := i / ids; t.Context().Err() == nil; try++ { // some begin at the leader
				client := api.Dial(nodes[try%3].Socket())
				server, err := client.Allocate(t.Context(), "teeworlds", id, holdfast.AllocationRequest{Wait: new(holdfast.Duration(20 * time.Second))})
				client.Close()
				mu.Lock()
				if errors.Is(err, holdfast.ErrUnavailable) {
					retries++
					mu.Unlock()
					time.Sleep(100 * time.Millisecond) // backoff
					continue
				}
				defer mu.Unlock()
				if err != nil && !strings.Contains(err.Error(), "ports of its range are in use") {
					t.Errorf("%s: %v", id, err)
				}
				if first := answers[id] == nil; err == nil {
					if answers[id] = append(answers[id], server.Replica); first && len(answers) == 5 {
						close(cut)
					}
				}
				return
			}
		})
	}
	<-cut
	leader.PowerOff()
	requests.Wait()

	var held []string
	owners := map[string]string{}
	for id, replicas := range answers {
		if len(replicas) != repeats || len(slices.Compact(replicas)) != 1 || owners[replicas[0]] != "" {
			t.Errorf("%s got %v; that replica also went to %q", id, replicas, owners[replicas[0]])
		}
		owners[replicas[0]], held = id, append(held, id+" r1")
	}
	t.Logf("%d IDs got %d servers; %d requests were repeated after an error", len(answers), len(owners), retries)
	if len(answers) != most {
		t.Errorf("want %d", most)
	}
	a.fleetBecomes("ctf", held...) // no server is allocated to anyone else
	for id := range answers {
		a.run("fleet", "release", id)
	}
	a.fleetBecomes("ctf", slices.Repeat([]string{"ready r1"}, 10)...)
}

// The direct connection goes to a port in mode host, which the kernel forwards. Datagrams alternate between the two paths.
func TestGamesUDPLatency(t *testing.T) {
	_, nodes, home := gameCluster(t)
	deploy(t, nodes[0], fmt.Sprintf(`name: echo
services:
  echo:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}
    ports: ["7000:5353/udp", {target: 5353, published: "7001", protocol: udp, mode: host}]
    deploy: {placement: {constraints: [node.hostname == %s]}}
`, repository(t), nodes[0].Name))
	paths := []netip.AddrPort{netip.AddrPortFrom(nodes[0].Address(), 7001), netip.AddrPortFrom(nodes[1].Address(), 7000)}
	conns, times, buf := []net.PacketConn{home.ListenPacket(":0"), home.ListenPacket(":0")}, make([][]time.Duration, 2), make([]byte, 1400)
	for _, path := range paths {
		askUDP(home, path, "ping")
	}
	for i := range 10_000 {
		time.Sleep(time.Millisecond) // so that the gateway is idle, as between a game's ticks
		began := time.Now()
		_ = conns[i%2].SetDeadline(began.Add(5 * time.Second))
		_, err := conns[i%2].WriteTo(buf[:64], net.UDPAddrFromAddrPort(paths[i%2]))
		if _, _, readErr := conns[i%2].ReadFrom(buf); errors.Join(err, readErr) != nil {
			t.Fatal(err, readErr)
		}
		times[i%2] = append(times[i%2], time.Since(began))
	}
	direct50, direct99 := percentiles(times[0])
	relayed50, relayed99 := percentiles(times[1])
	t.Logf("round trip, direct: p50 %v, p99 %v; through another node: p50 %v, p99 %v; added: p50 %v (%.1f times), p99 %v (%.1f times)",
		direct50, direct99, relayed50, relayed99, relayed50-direct50, float64(relayed50)/float64(direct50), relayed99-direct99, float64(relayed99)/float64(direct99))
}
