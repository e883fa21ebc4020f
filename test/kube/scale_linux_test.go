package kube

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/holdfast/holdfast/internal/kube/render"
)

var (
	kwokDir  = flag.String("kwok", "", "directory with KWOK's program and stages; `make run SUITE=kube-scale`")
	maxScale = flag.Int("scale", 16, "largest size of TestScale: 1, 4 or 16")
)

// Size 16 of TestScale has 1,000 nodes and one app with 16 services of 625 pods.
const (
	nodesAt16      = 1000
	podsPerService = 625
	idleFor        = 30 * time.Second
)

// TestScale measures the members while KWOK simulates the nodes and pods of a large app. The pods carry no traffic.
func TestScale(t *testing.T) {
	if *kwokDir == "" {
		t.Skip("it takes 25 minutes: make run SUITE=kube-scale")
	}
	t.Setenv("NODE_GRACE", "2h") // KWOK misses heartbeats on a busy machine
	l := startLab(t)
	l.needsLab()
	s := l.install()
	s.dir = t.TempDir()
	l.kubectl("cordon node1 node2 node3")
	l.startKWOK()

	var table bytes.Buffer
	w := tabwriter.NewWriter(&table, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "nodes\tpods\tgrowing, s\tCPU for it, s\tps right after, s\tps once idle, s\tidle CPU, %\tidle API writes\tpeak memory, MiB\tof a gateway")
	for size, last := 1, 0; size <= *maxScale; size, last = 4*size, size {
		l.addFakeNodes(last*nodesAt16/16, size*nodesAt16/16)
		before := l.controlCPU()
		took := timed(func() {
			// On two cores, Kubernetes cannot start many more pods at once within the 15 minutes that Holdfast waits for one.
			for services := min(size, last+4); services <= size; services += 4 {
				l.check(os.WriteFile(filepath.Join(s.dir, "compose.yaml"), largeApp(services), 0o600))
				s.run("up")
			}
		})
		row := fmt.Sprintf("%d\t%d\t%.0f\t%.0f\t", size*nodesAt16/16, size*podsPerService, took, l.controlCPU()-before) + l.measureLarge(s, size*podsPerService)
		t.Log(row)
		fmt.Fprintln(w, row)
	}
	w.Flush()
	t.Log("\n" + table.String())
}

// asMachine returns s with commands that get the CPU share of one of the lab's machines. Outside the lab, they would get
// a fifteenth of the CPU whenever Kubernetes is busy.
func (l lab) asMachine(s site) site {
	roots, err := os.ReadFile(filepath.Join(l.dir, "cgroups"))
	l.check(err)
	for root := range strings.FieldsSeq(string(roots)) {
		_, errV1 := os.Stat(root + "/cpu.shares")
		if _, errV2 := os.Stat(root + "/cpu.weight"); errV1 != nil && errV2 != nil {
			continue
		}
		cgroup, cli := filepath.Join(root, "client"), s.cli
		l.check(os.MkdirAll(cgroup, 0o755))
		s.cli = func(dir string, args ...string) *exec.Cmd {
			cmd := cli(dir, args...)
			cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, cgroup}, cmd.Args...)
			return cmd
		}
	}
	return s
}

// timePS returns the median time of five runs of ps, in seconds.
func (l lab) timePS(s site, pods int) float64 {
	var ps []float64
	s = l.asMachine(s)
	for range 5 {
		var out string
		if ps = append(ps, timed(func() { out = s.run("ps") })); strings.Count(out, " yes ") != pods {
			l.Errorf("ps shows %d of %d replicas as ready", strings.Count(out, " yes "), pods)
		}
	}
	slices.Sort(ps)
	return ps[2]
}

// measureLarge returns the columns of TestScale from ps on. The memory includes that of a new leader, which lists every pod.
func (l lab) measureLarge(s site, pods int) string {
	busyPS := l.timePS(s, pods)
	l.replacePod(s) // its successor starts only once Kubernetes has worked off its queues
	writes, before := l.apiWrites(), l.controlCPU()
	time.Sleep(idleFor) // an observation, not a wait
	idleCPU := (l.controlCPU() - before) / idleFor.Seconds()
	if writes = l.apiWrites() - writes; writes != 0 {
		l.Errorf("with %d pods, an idle cluster made %d writes to the API server", pods, writes)
	}

	ps, memory := l.timePS(s, pods), l.peakMemory(render.MemberRole)
	l.restartMembers(s)
	l.replacePod(s)
	if memory = max(memory, l.peakMemory(render.MemberRole)); memory == 0 || memory >= 1024 {
		l.Errorf("with %d pods, the control process took %.0f MiB", pods, memory)
	}
	return fmt.Sprintf("%.2f\t%.2f\t%.0f\t%d\t%.0f\t%.0f", busyPS, ps, 100*idleCPU, writes, memory, l.peakMemory(render.GatewayRole))
}

func largeApp(services int) []byte {
	file := []byte("name: large\nservices:\n")
	for i := range services {
		file = fmt.Appendf(file, "  s%d: {image: '10.99.0.1:5000/pause:3.10', deploy: {replicas: %d}, x-holdfast: {route: {path: /s%[1]d, port: 80}}}\n", i, podsPerService)
	}
	return file
}

// startKWOK has KWOK play the kubelets of the nodes with the label type=kwok.
func (l lab) startKWOK() {
	// With this lease, 1,000 nodes send 10 heartbeats a second instead of 100. That leaves two cores enough for the rest.
	args := []string{"--manage-nodes-with-label-selector=type=kwok", "--node-lease-duration-seconds=400", "--cidr=10.128.0.1/16"}
	stages, _ := filepath.Glob(filepath.Join(*kwokDir, "*.yaml"))
	for _, stage := range stages {
		args = append(args, "-c", stage)
	}
	kwok := l.command(filepath.Join(*kwokDir, "kwok"), args...)
	l.check(kwok.Start())
	l.Cleanup(func() { kwok.Process.Kill(); kwok.Wait() })
	for _, root := range l.cgroups() { // outside them, the cluster's CPU weight would starve it
		pid := fmt.Append(nil, kwok.Process.Pid)
		if os.WriteFile(root+"/control/cgroup.procs", pid, 0) != nil {
			l.check(os.WriteFile(root+"/control/init/cgroup.procs", pid, 0)) // cgroup v2
		}
	}
}

// cgroups returns the lab's cgroup in each hierarchy.
func (l lab) cgroups() []string {
	text, err := os.ReadFile(filepath.Join(l.dir, "cgroups"))
	l.check(err)
	return strings.Fields(string(text))
}

// addFakeNodes creates the nodes with the numbers from up to end, and waits until they are ready.
func (l lab) addFakeNodes(from, end int) {
	var nodes strings.Builder
	for i := from; i < end; i++ {
		fmt.Fprintf(&nodes, "---\n{apiVersion: v1, kind: Node, metadata: {name: fake%d, labels: {type: kwok, kubernetes.io/hostname: fake%[1]d, kubernetes.io/os: linux}}}\n", i)
	}
	create := l.command("kubectl", "create", "--validate=false", "-f", "-")
	create.Stdin = strings.NewReader(nodes.String())
	l.must(create)
	eventually(l.T, "the nodes are ready", func() error {
		return matches(fmt.Sprint(strings.Count(l.kubectl("get nodes -l type=kwok"), " Ready ")), fmt.Sprintf("^%d$", end))
	})
}

// replacePod deletes a pod with kubectl, and waits until ps shows its successor.
func (l lab) replacePod(s site) {
	pods := strings.Fields(l.kubectl("get pods -n large -l app.kubernetes.io/name=s0 -o name"))
	before := s.run("ps -q s0")
	l.kubectl("delete --wait=false -n large " + pods[0])
	eventually(l.T, "the pod is replaced", func() error {
		return matches(fmt.Sprint(s.run("ps -q s0") != before, strings.Count(s.run("ps s0"), " yes ")), fmt.Sprint("true ", podsPerService))
	})
}

// restartMembers kills all control processes, so that the next leader must list every pod. It waits until the API is back.
func (l lab) restartMembers(s site) {
	for _, pid := range l.memberProcesses(render.MemberRole) {
		l.check(syscall.Kill(pid, syscall.SIGKILL))
	}
	s.await("node ls", `(holdfast-\d .*alive.*\n){3}`)
}

// memberProcesses returns the PID of the process with the given role in each member.
func (l lab) memberProcesses(role string) []int {
	own := filepath.Base(l.cgroups()[0])
	return slices.DeleteFunc(processes(), func(pid int) bool {
		cgroup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		return !bytes.Contains(cgroup, []byte(own)) || !bytes.HasSuffix(line, []byte(render.PodCommand+"\x00"+role+"\x00"))
	})
}

// memberFiles returns the words of a file in /proc for each of memberProcesses.
func (l lab) memberFiles(role, file string) (all [][]string) {
	for _, pid := range l.memberProcesses(role) {
		if text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file)); err == nil {
			all = append(all, strings.Fields(string(text)))
		}
	}
	return all
}

// peakMemory returns the largest resident set that the process with the given role has had in any member, in MiB.
func (l lab) peakMemory(role string) (mib float64) {
	for _, status := range l.memberFiles(role, "status") {
		var kib float64
		fmt.Sscan(status[slices.Index(status, "VmHWM:")+1], &kib)
		mib = max(mib, kib/1024)
	}
	return mib
}

// controlCPU returns the CPU time of all members' control processes so far, in seconds.
func (l lab) controlCPU() (seconds float64) {
	for _, stat := range l.memberFiles(render.MemberRole, "stat") {
		var user, system float64
		fmt.Sscan(stat[13]+" "+stat[14], &user, &system)
		seconds += (user + system) / 100
	}
	return seconds
}
