// Command density fills one node with BusyBox web servers, in steps, and checks that each one
// answers. It prints the start rate of each step and the memory per replica. Podman then runs fewer
// of the same servers. docs/design/benchmarks.md says what is counted.
//
// It needs root, busybox-static and podman.
//
//	go run ./test/bench/density [-replicas 1000] [-step 100] [-peers 50]
package main

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast/test/bench/result"
	"github.com/holdfast/holdfast/test/netlab"
)

func main() {
	replicas := flag.Int("replicas", 1000, "replicas of Holdfast")
	step := flag.Int("step", 100, "replicas to add at once")
	peers := flag.Int("peers", 50, "containers of Podman; 0 skips it")
	netlab.Program("bench density", func(t netlab.TB) {
		flag.Parse()
		if *replicas < 1 || *step < 1 {
			t.Fatal("-replicas and -step must be positive")
		}
		image := buildImage(t)
		columns := [][]figure{measure(t, newHoldfast(t, image), *replicas, *step)}
		if *peers > 0 {
			columns = append(columns, measure(t, newPodman(t, image), *peers, *step))
		}
		report(columns)
	})
}

// serve is each container's command. It serves /etc, so that /hostname identifies the container.
const serve = "/busybox httpd -f -p 8080 -h /etc"

// buildImage returns a tar archive of a root file system with BusyBox.
func buildImage(t netlab.TB) string {
	archive := filepath.Join(t.TempDir(), "busybox.tar")
	if out, err := exec.Command("tar", "-C", "/bin", "-chf", archive, "busybox").CombinedOutput(); err != nil {
		t.Fatalf("pack BusyBox: %v: %s", err, out)
	}
	return archive
}

// settle is long enough for the agent to discard its spare sandboxes.
const settle = 15 * time.Second

// measure grows p to n containers, and removes them afterwards.
func measure(t netlab.TB, p platform, n, step int) []figure {
	defer p.node.PowerOff()
	empty := readUsage(t, p.node)
	var rates []float64
	var total time.Duration
	last := empty
	for from := 0; from < n; from += step {
		to, began := min(from+step, n), time.Now()
		p.grow(from, to)
		took, now := time.Since(began), readUsage(t, p.node)
		rate := float64(to-from) / took.Seconds()
		fmt.Printf("%s %4d to %4d: %5.1f a second, %5.1f ms of platform CPU each, load average %s\n",
			p.node.Name, from+1, to, rate, 1000*(now.cpu-last.cpu).Seconds()/float64(to-from), result.LoadAverage())
		rates, total, last = append(rates, rate), total+took, now
	}
	if len(rates) > 1 {
		fmt.Printf("the last step ran at %.2f times the rate of the first\n", rates[len(rates)-1]/rates[0])
	}
	select {
	case <-time.After(settle):
	case <-t.Context().Done():
		t.Fatal("interrupted")
	}
	full := readUsage(t, p.node)
	fmt.Printf("the platform used %.1f%% of a core in the next %s\n", 100*(full.cpu-last.cpu).Seconds()/settle.Seconds(), settle)
	wantAnswers(t, p, n)
	began := time.Now()
	p.remove()
	fmt.Printf("all %d answered; removing them took %.1f s\n\n", n, time.Since(began).Seconds())
	return append(memoryFigures(empty, full, n), figure{"start, ms", 1000 * total.Seconds() / float64(n)})
}

// wantAnswers fails the run unless n different containers answer.
func wantAnswers(t netlab.TB, p platform, n int) {
	client, names := p.node.Client(), map[string]bool{}
	for _, addr := range p.addresses() {
		resp, err := client.Get("http://" + addr + ":8080/hostname")
		if err != nil {
			t.Fatal(err)
		}
		name, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s answered %s, %v", addr, resp.Status, err)
		}
		names[string(name)] = true
	}
	if len(names) != n {
		t.Fatalf("%d of %d containers answered", len(names), n)
	}
}

// figure is a cost per replica.
type figure struct {
	name  string
	value float64
}

// report prints Holdfast's figures, and Podman's if there is a second column.
func report(columns [][]figure) {
	fmt.Printf("%-32s %9s %9s %18s\n", "per replica", "Holdfast", "Podman", "Podman / Holdfast")
	for i, own := range columns[0] {
		fmt.Printf("%-32s %9.0f", own.name, own.value)
		for _, peer := range columns[1:] {
			fmt.Printf(" %9.0f %18.1f", peer[i].value, peer[i].value/own.value)
		}
		fmt.Println()
	}
}
