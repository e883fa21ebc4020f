package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/test/bench/podman"
	"github.com/holdfast/holdfast/test/netlab"
)

// platform runs containers on a node of its own.
type platform struct {
	node      *netlab.Node
	grow      func(from, to int) // raises the number of containers
	addresses func() []string
	remove    func()
}

const composeFile = `name: density
services:
  web:
    image: httpd
    pull_policy: never
    command: %s
    stop_signal: SIGKILL
    ports: ["18080:8080"]
    deploy: {replicas: %d}
`

// newHoldfast grows one service with `holdfast up`, which returns when all replicas are ready.
func newHoldfast(t netlab.TB, image string) platform {
	node, dir := netlab.New(t, "holdfast"), t.TempDir()
	node.StartAgent()
	node.Holdfast(dir, "image", "import", image, "httpd")
	p := platform{node: node, remove: func() { node.Holdfast(dir, "down") }}
	p.grow = func(_, to int) {
		if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), fmt.Appendf(nil, composeFile, serve, to), 0o600); err != nil {
			t.Fatal(err)
		}
		node.Holdfast(dir, "up")
	}
	p.addresses = func() (all []string) {
		client := api.Dial(node.Socket())
		defer client.Close()
		web, err := client.Service(t.Context(), "density", "web")
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range web.Replicas {
			if !r.Status.Ready || r.Restarts > 0 {
				t.Fatalf("replica %s is %s after %d restarts: %s", r.ID, r.Status.State, r.Restarts, r.Status.Reason)
			}
			all = append(all, r.Addresses["default"].String())
		}
		return all
	}
	p.grow(0, 1) // one-time work must not slow the first step
	p.remove()
	return p
}

// newPodman calls `podman run -d`, four at a time, with the default network.
func newPodman(t netlab.TB, image string) platform {
	node := netlab.New(t, "podman")
	base := podman.Setup(node)
	call := func(args ...string) string { return node.Output(base[0], slices.Concat(base[1:], args)...) }
	call("import", image, "httpd")
	run := slices.Concat(base[1:], []string{"run", "-d", "--ulimit", "host", "--cgroup-parent", node.CgroupParent(), "httpd"}, strings.Fields(serve))
	p := platform{node: node, remove: func() { call("rm", "--all", "--force", "--time", "0") }}
	p.grow = func(from, to int) {
		var calls errgroup.Group
		calls.SetLimit(4)
		for range to - from {
			calls.Go(func() error {
				if out, err := node.Command(base[0], run...).CombinedOutput(); err != nil {
					return fmt.Errorf("podman run: %w: %s", err, out)
				}
				return nil
			})
		}
		if err := calls.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	p.addresses = func() []string {
		inspect := []string{"inspect", "--format", "{{.NetworkSettings.IPAddress}}"}
		return strings.Fields(call(append(inspect, strings.Fields(call("ps", "--quiet"))...)...))
	}
	p.grow(0, 1)
	p.remove()
	return p
}
