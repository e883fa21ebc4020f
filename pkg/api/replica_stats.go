package api

import "time"

// Usage is one sample of replicas' resource use.
type Usage struct {
	Time     time.Time      `json:"time"`
	Replicas []ReplicaUsage `json:"replicas"`
}

// ReplicaUsage is the resource use of one replica.
type ReplicaUsage struct {
	ID      string         `json:"id"`
	App     string         `json:"app"`
	Service string         `json:"service"`
	Slot    int            `json:"slot"`
	Node    string         `json:"node"`
	Stats   ContainerStats `json:"stats"`
}

// ServiceScaling explains the replica count of an autoscaled service.
type ServiceScaling struct {
	App     string `json:"app"`
	Service string `json:"service"`
	Reason  string `json:"reason" doc:"The leader's current assessment"`
}

// ServiceAdvice is the per-replica resource use of a service, with recommended settings.
type ServiceAdvice struct {
	App     string    `json:"app"`
	Service string    `json:"service"`
	Since   time.Time `json:"since" doc:"Start of the measurements"`
	// Used is sent only between nodes, which merge it to compute the advice.
	Used *UsageHistograms `json:"used,omitempty" doc:"Histograms with 5% wide buckets; sent only between nodes"`
	ResourceAdvice
}

// ContainerStats is a container's resource use. Sizes are in bytes.
type ContainerStats struct {
	Time        time.Time     `json:"time"`
	CPU         time.Duration `json:"cpu"` // user and system time since the start
	Memory      int64         `json:"memory"`
	MemoryLimit int64         `json:"memoryLimit,omitempty"` // 0 if unlimited
	MemoryPeak  int64         `json:"memoryPeak,omitempty"`
	PIDs        int64         `json:"pids"`
	ReadBytes   int64         `json:"readBytes"`
	WriteBytes  int64         `json:"writeBytes"`
	OOMKills    int64         `json:"oomKills"`
	Throttled   time.Duration `json:"throttled,omitempty"`
	// MemoryOverhead is what a virtual machine uses on the node in addition to Memory: its kernel, its page cache and QEMU.
	MemoryOverhead int64 `json:"memoryOverhead,omitempty"`
}

// DiskUsage is the disk space allocated to a replica, in bytes, without its image, volumes and logs.
type DiskUsage struct {
	Writable int64 `json:"writable" doc:"The replica's writable layer"`
	Guest    int64 `json:"guest" doc:"The kernel and initramfs that all virtual machines on its node share"`
}

// UsageHistograms is the distribution of a service's resource use. Each sample is one reading of one replica.
type UsageHistograms struct {
	CPU    Histogram `json:"cpu"`    // cores
	Memory Histogram `json:"memory"` // bytes
}

// Histogram counts samples in logarithmic buckets that are 5% wide. The zero value is empty.
type Histogram struct {
	Buckets map[int]uint64 `json:"buckets,omitempty"`
	N       uint64         `json:"n"`
	Max     float64        `json:"max"`
}

// ResourceAdvice is the measured use and the recommended settings for one replica.
type ResourceAdvice struct {
	CPU    ResourceUse `json:"cpu"`    // cores
	Memory ResourceUse `json:"memory"` // bytes
}

// ResourceUse holds the measured use of one resource, with its current and recommended settings. A setting of 0 means
// unset.
type ResourceUse struct {
	P50       float64 `json:"p50"`
	P95       float64 `json:"p95"`
	Max       float64 `json:"max"`
	Reserved  float64 `json:"reserved,omitempty"`
	Limit     float64 `json:"limit,omitempty"`
	Reserve   float64 `json:"reserve"`   // recommended reservation
	LimitedTo float64 `json:"limitedTo"` // recommended limit
}
