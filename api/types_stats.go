package api

import "time"

// Usage is one round of readings of replicas' use of resources.
type Usage struct {
	Time     time.Time      `json:"time"`
	Replicas []ReplicaUsage `json:"replicas"`
}

// ReplicaUsage is one replica's reading.
type ReplicaUsage struct {
	ID      string         `json:"id"`
	App     string         `json:"app"`
	Service string         `json:"service"`
	Slot    int            `json:"slot"`
	Node    string         `json:"node"`
	Stats   ContainerStats `json:"stats"`
}

// ServiceScaling is why a service has as many replicas as it has by its load.
type ServiceScaling struct {
	App     string `json:"app"`
	Service string `json:"service"`
	Reason  string `json:"reason" doc:"As the cluster's leader finds now"`
}

// ServiceAdvice is what one replica of a service used, and what to set for it.
type ServiceAdvice struct {
	App     string    `json:"app"`
	Service string    `json:"service"`
	Since   time.Time `json:"since" doc:"Beginning of what was measured"`
	// Used is what a node tells others, which make one advice of it.
	Used *UsageHistograms `json:"used,omitempty" doc:"Readings by 5 % wide buckets; between nodes"`
	ResourceAdvice
}

// ContainerStats is a container's use of resources.
type ContainerStats struct {
	Time        time.Time     `json:"time"`
	CPU         time.Duration `json:"cpu"` // user + system since the start
	Memory      int64         `json:"memory"`
	MemoryLimit int64         `json:"memoryLimit,omitempty"` // 0 none
	MemoryPeak  int64         `json:"memoryPeak,omitempty"`
	PIDs        int64         `json:"pids"`
	ReadBytes   int64         `json:"readBytes"`
	WriteBytes  int64         `json:"writeBytes"`
	OOMKills    int64         `json:"oomKills"`
	Throttled   time.Duration `json:"throttled,omitempty"`
}

// UsageHistograms is how what replicas of a service used was spread, by one reading of one replica each.
type UsageHistograms struct {
	CPU    Histogram `json:"cpu"`    // cores
	Memory Histogram `json:"memory"` // bytes
}

// Histogram is how a value was spread over time: counts in buckets that are 5 % wide. The zero value is empty.
type Histogram struct {
	Buckets map[int]uint64 `json:"buckets,omitempty"`
	N       uint64         `json:"n"`
	Max     float64        `json:"max"`
}

// ResourceAdvice is what one replica of a service used, and what to set so that it has room and does not hold what others need.
type ResourceAdvice struct {
	CPU    ResourceUse `json:"cpu"`    // cores
	Memory ResourceUse `json:"memory"` // bytes
}

// ResourceUse is what was used of one resource, what is set, and what to set. 0 is not set.
type ResourceUse struct {
	P50       float64 `json:"p50"`
	P95       float64 `json:"p95"`
	Max       float64 `json:"max"`
	Reserved  float64 `json:"reserved,omitempty"`
	Limit     float64 `json:"limit,omitempty"`
	Reserve   float64 `json:"reserve"`   // advice
	LimitedTo float64 `json:"limitedTo"` // advice
}
