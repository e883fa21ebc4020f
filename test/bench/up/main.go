// Command up measures how fast replicas start. It times `holdfast up` of a small static Go server
// until all replicas are ready behind a published port. It alternates with `podman run -d` and
// `docker run -d` of the same server on the same machine. The comparison favours those two: their
// readiness is not awaited, and podman's containers have no network.
//
// Everything runs on netlab nodes, so the host's agent and Docker daemon are not touched. It needs
// root, and skips podman and docker if they are not installed.
//
//	go run ./test/bench/up [-replicas 100] [-peers 20] [-rounds 5]
package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/test/bench/result"
	"github.com/holdfast/holdfast/test/netlab"
)

// contender is one way to start n containers.
type contender struct {
	name  string
	n     int
	start func() time.Duration // starts n, and removes them after the measurement
	times []time.Duration
}

// rate is how many containers a second came up in the median round.
func (c *contender) rate() float64 {
	slices.Sort(c.times)
	return float64(c.n) / c.times[len(c.times)/2].Seconds()
}

func main() {
	replicas := flag.Int("replicas", 100, "replicas of holdfast up")
	peers := flag.Int("peers", 20, "containers of podman and docker")
	rounds := flag.Int("rounds", 5, "times that each is measured; the median is printed")
	netlab.Program("bench up", func(t netlab.TB) {
		flag.Parse()
		contenders := []*contender{holdfast(t, *replicas)}
		server := buildServer(t)
		for _, p := range []peer{podmanPeer(t, server), dockerPeer(t, server)} {
			contenders = append(contenders, p.contenders(t, *peers)...)
		}
		for round := range *rounds + 1 {
			for _, c := range contenders {
				if took := c.start(); round > 0 { // the first is to warm up
					c.times = append(c.times, took)
				}
			}
		}
		report(contenders)
	})
}

func report(contenders []*contender) {
	own := contenders[0].rate()
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer w.Flush() //nolint:errcheck // prints to the terminal
	fmt.Fprintf(w, "\tcontainers\tseconds, median\ta second\tholdfast up is faster by\t\n")
	for _, c := range contenders {
		result.Record("up", "containers/s", c.name, c.rate())
		fmt.Fprintf(w, "%s\t%d\t%.2f\t%.1f\t%.1f\t\n", c.name, c.n, float64(c.n)/c.rate(), c.rate(), own/c.rate())
	}
}

const serverPackage = "./test/e2e/server"

// holdfast runs `holdfast up` with an image that is already on the node.
func holdfast(t netlab.TB, n int) *contender {
	node := netlab.New(t, "up")
	node.StartAgent()
	dir := t.TempDir()
	up := func(image string, replicas int) (took time.Duration, pinned string) {
		compose := fmt.Sprintf("name: up\nservices:\n  web:\n    %s\n    ports: [\"18080:8080\"]\n    deploy: {replicas: %d}\n", image, replicas)
		if err := os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(compose), 0o600); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		node.Holdfast(dir, "up")
		took = time.Since(began)
		pinned = wantReady(t, node, replicas)
		node.Holdfast(dir, "down")
		return took, pinned
	}
	_, image := up(fmt.Sprintf("x-holdfast: {go: {dir: %q, package: %s}}", netlab.Repository(t), serverPackage), 1)
	return &contender{name: "holdfast up, all ready", n: n, start: func() time.Duration {
		took, _ := up("image: "+image, n)
		return took
	}}
}
