package bench

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/docker/go-units"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Report is the result of a benchmark. Every output format shows this value, so the rules for a fair comparison are applied here.
type Report struct {
	Options
	Time        time.Time            `json:"time"`
	Image       string               `json:"image"`
	Node        string               `json:"node"` // name
	CPUs        float64              `json:"cpus"`
	Accelerator holdfast.Accelerator `json:"accelerator"`
	Caveat      string               `json:"caveat,omitempty"` // set under emulation
	Metrics     []Metric             `json:"metrics"`
	Notes       []string             `json:"notes"`
}

// Metric is one quantity, measured both ways.
type Metric struct {
	ID        metricID `json:"id"`
	Title     string   `json:"title"`
	Unit      unit     `json:"unit"`
	Container Figure   `json:"container"`
	VM        Figure   `json:"vm"`
	// Ratio is the VM's value divided by the container's. It is 0 if there is none, as for a speed under emulation.
	Ratio float64 `json:"ratio,omitempty"`
}

// Figure is the result of one variant.
type Figure struct {
	Value       float64   `json:"value"` // the median of Rounds; for failed requests, their sum
	Rounds      []float64 `json:"rounds"`
	Accelerator string    `json:"accelerator"` // "native" for a container
}

type metricID string

const (
	firstResponse  metricID = "firstResponse"
	scaleTime      metricID = "scale"
	updateTime     metricID = "update"
	rollbackTime   metricID = "rollback"
	throughput     metricID = "throughput"
	latencyP50     metricID = "latencyP50"
	latencyP99     metricID = "latencyP99"
	failedRequests metricID = "failedRequests"
	replicaMemory  metricID = "memory"
	density        metricID = "density"
	replicaDisk    metricID = "disk"
	sharedDisk     metricID = "sharedDisk"
)

type unit string

const (
	seconds   unit = "seconds"
	perSecond unit = "requests/s"
	requests  unit = "requests"
	bytes     unit = "bytes"
	replicas  unit = "replicas"
)

// samples holds one value per round for each metric and isolation.
type samples map[series][]float64

type series struct {
	metric    metricID
	isolation string
}

const emulationCaveat = "The virtual machines were emulated in software, without KVM. Times and throughput overstate the cost of a VM, " +
	"so no speed ratio is given. Memory includes the emulator's code cache."

func (o Options) metrics() []Metric {
	first := "Time to first response"
	if o.Path == "" {
		first = "Time to first connection"
	}
	return []Metric{
		{ID: replicaMemory, Unit: bytes, Title: "Memory per replica"},
		{ID: density, Unit: replicas, Title: "Replicas that fit in " + bytes.Format(float64(o.Budget))},
		{ID: replicaDisk, Unit: bytes, Title: "Disk per replica"},
		{ID: sharedDisk, Unit: bytes, Title: "Disk shared by replicas"},
		{ID: firstResponse, Unit: seconds, Title: first},
		{ID: scaleTime, Unit: seconds, Title: fmt.Sprintf("Scale from 1 to %d replicas", o.Replicas)},
		{ID: updateTime, Unit: seconds, Title: fmt.Sprintf("Update %d replicas", o.Replicas)},
		{ID: rollbackTime, Unit: seconds, Title: fmt.Sprintf("Roll back %d replicas", o.Replicas)},
		{ID: throughput, Unit: perSecond, Title: fmt.Sprintf("Throughput, %d connections", o.Connections)},
		{ID: latencyP50, Unit: seconds, Title: fmt.Sprintf("Latency at %d req/s, p50", o.Rate)},
		{ID: latencyP99, Unit: seconds, Title: fmt.Sprintf("Latency at %d req/s, p99", o.Rate)},
		{ID: failedRequests, Unit: requests, Title: "Failed requests, all rounds"},
	}
}

func (o Options) notes() []string {
	load := "Requests go to one replica through the API's port forwarding, which adds latency and limits throughput."
	if o.Path == "" {
		load = fmt.Sprintf("Port %d does not speak HTTP, so throughput and latency were not measured.", o.Port)
	}
	return []string{
		"Memory is that of an idle replica's cgroup, including a VM's QEMU and kernel.",
		"The replicas that fit are the budget divided by that memory. This is an upper bound: it omits the node's own use.",
		"Disk per replica is the writable layer. Shared disk is the compressed image, plus a VM's kernel, initramfs and init program.",
		"Updates and rollbacks replace one replica at a time.",
		load,
	}
}

func newReport(opt Options, node holdfast.Node, image string, s samples, now time.Time) *Report {
	r := &Report{Options: opt, Time: now, Image: image, Node: node.Name, CPUs: node.CPUs, Accelerator: node.VM, Notes: opt.notes()}
	if node.VM != holdfast.KVM {
		r.Caveat = emulationCaveat
	}
	for _, m := range opt.metrics() {
		container, vm := s[series{m.ID, holdfast.IsolationContainer}], s[series{m.ID, holdfast.IsolationVM}]
		if len(container) == 0 {
			continue
		}
		summarize := median
		if m.ID == failedRequests {
			summarize = sum
		}
		m.Container, m.VM = Figure{summarize(container), container, "native"}, Figure{summarize(vm), vm, string(node.VM)}
		if size := m.Unit == bytes || m.Unit == replicas; m.Container.Value > 0 && (size || node.VM == holdfast.KVM) {
			m.Ratio = m.VM.Value / m.Container.Value
		}
		r.Metrics = append(r.Metrics, m)
	}
	return r
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func sum(values []float64) (total float64) {
	for _, v := range values {
		total += v
	}
	return total
}

// label names a variant.
func label(isolation string, accelerator holdfast.Accelerator) string {
	if isolation == holdfast.IsolationVM {
		return fmt.Sprintf("VM (%s)", accelerator)
	}
	return isolation
}

// Text formats a figure of m with its accelerator.
func (m Metric) Text(f Figure) string { return m.Unit.Format(f.Value) + " (" + f.Accelerator + ")" }

// RatioText formats the ratio, or returns "" if there is none.
func (m Metric) RatioText() string {
	if m.Ratio == 0 {
		return ""
	}
	return digits(m.Ratio) + "×"
}

// Format formats a value in this unit.
func (u unit) Format(v float64) string {
	switch {
	case u == bytes:
		return units.CustomSize("%.4g %s", v, 1024, []string{"B", "KiB", "MiB", "GiB", "TiB"})
	case u == seconds && v < 1:
		return digits(v*1000) + " ms"
	case u == seconds:
		return digits(v) + " s"
	case u == perSecond:
		return digits(v) + " req/s"
	}
	return strconv.Itoa(int(v))
}

// digits formats v with three significant digits, or as a whole number if it has more.
func digits(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}
