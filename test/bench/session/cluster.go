package main

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/bench/must"
	"github.com/holdfast/holdfast/test/netlab"
)

const compose = `name: bench
services:
  web:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, sessions: shared}
    deploy: {mode: global, update_config: {monitor: 1ms}}
`

// deployOurs starts agents on the nodes, and an app with sessions. It returns the store as reached on the leader's node and on
// a follower's.
func deployOurs(t netlab.TB, lab *netlab.Segment) (leader, follower *server) {
	lab.StartAgents()
	first, dir := lab.Nodes[0], t.TempDir()
	must.Do(os.WriteFile(filepath.Join(dir, "compose.yaml"), fmt.Appendf(nil, compose, netlab.Repository(t)), 0o600))
	first.Holdfast(dir, "up")
	client := api.Dial(first.Socket())
	defer client.Close()
	var leads api.NodeView
	first.Eventually(time.Minute, "all nodes store the sessions", func() error {
		all, err := client.Sessions(t.Context())
		if err != nil || len(all) != 1 || len(all[0].Voters) != len(lab.Nodes) || all[0].Leader == "" {
			return fmt.Errorf("%+v, %v", all, err) //nolint:errorlint // the error may be nil
		}
		leads, err = client.Node(t.Context(), all[0].Leader)
		return err
	})
	at := must.Get(url.Parse(strings.TrimSpace(first.Output("sh", "-c", `grep -sahzoP '^REDIS_URL=\Kredis://default.*' /proc/*/environ | tr '\0' '\n' | head -1`))))
	password, _ := at.User.Password()
	var pids []int
	for _, n := range lab.Nodes {
		pids = append(pids, n.Process("session-store"), n.Process("agent"))
	}
	shareCPU(pids)
	on := func(i int) *server {
		return &server{node: lab.Nodes[i%len(lab.Nodes)], host: at.Hostname(), port: at.Port(), password: password, pids: pids}
	}
	i := slices.IndexFunc(lab.Nodes, func(n *netlab.Node) bool { return n.Name == leads.Name })
	return on(i), on(i + 1)
}

// shareCPU moves processes to this program's CPU cgroup, where Redis and the clients run. The lab gives them 16 times the weight.
func shareCPU(pids []int) {
	own := must.Get(os.ReadFile("/proc/self/cgroup"))
	m := regexp.MustCompile(`(?m)^\d+:(cpu|cpu,cpuacct|):(.*)$`).FindStringSubmatch(string(own)) // cgroup v2 comes last
	for _, pid := range pids {
		must.Do(os.WriteFile(filepath.Join("/sys/fs/cgroup", m[1], m[2], "cgroup.procs"), fmt.Append(nil, pid), 0))
	}
}

// deployRedis starts a primary and a replica, which end with their nodes. It returns the primary as reached on each of the two.
func deployRedis(t netlab.TB, primary, replica *netlab.Node, flags []string) (local, remote *server) {
	s := server{node: primary, host: primary.Address().String(), port: "6379", waits: true}
	for n, more := range map[*netlab.Node][]string{primary: {"--repl-diskless-sync-delay", "0"}, replica: {"--replicaof", s.host, s.port}} {
		n.Output("redis-server", slices.Concat([]string{
			"--dir", n.Dir, "--pidfile", "redis.pid", "--daemonize", "yes", "--set-proc-title", "no", "--protected-mode", "no", "--save", "",
		}, flags, more)...)
	}
	primary.Eventually(time.Minute, "Redis has a replica", func() error {
		if out, _ := primary.Command("redis-cli", "info", "replication").Output(); !strings.Contains(string(out), "state=online") {
			return fmt.Errorf("it says %q", out)
		}
		return nil
	})
	s.pids = []int{primary.Process("--dir"), replica.Process("--dir")}
	other := s
	other.node = replica
	return &s, &other
}
