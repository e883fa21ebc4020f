package compose

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) resources() {
	c, r := &e.c, &e.spec.Resources
	limits, reserved := &types.Resource{}, &types.Resource{}
	if c.Deploy != nil {
		limits = cmp.Or(c.Deploy.Resources.Limits, limits)
		reserved = cmp.Or(c.Deploy.Resources.Reservations, reserved)
	}
	r.CPUs = decimal(e.agree("cpus", "cpus", c.CPUS, limits.NanoCPUs.Value()))
	r.MemoryBytes = int64(e.agreeBytes("mem_limit", "limits.memory", c.MemLimit, limits.MemoryBytes))
	r.ReservedMemBytes = int64(e.agreeBytes("mem_reservation", "reservations.memory", c.MemReservation, reserved.MemoryBytes))
	r.MemoryLowBytes = int64(c.MemReservation)
	r.ReservedCPUs = decimal(reserved.NanoCPUs.Value())
	e.pids(limits)
	r.CPUShares, r.CPUSet, r.CPUPeriodMicros, r.CPUQuotaMicros = c.CPUShares, c.CPUSet, c.CPUPeriod, c.CPUQuota
	r.MemorySwapBytes, r.OOMKillDisable = int64(c.MemSwapLimit), c.OomKillDisable
	e.blkio()
}

// decimal widens a float32 to the number that was written: 0.1 and not 0.10000000149.
func decimal(f float32) float64 {
	v, _ := strconv.ParseFloat(strconv.FormatFloat(float64(f), 'g', -1, 32), 64) // it reads all that FormatFloat writes
	return v
}

// agree returns the one of two spellings of a limit that is set.
func (e *entry) agree(key, deployKey string, short, long float32) float32 {
	if short != 0 && long != 0 && short != long {
		e.bad(at(key), "%g here and %g in deploy.resources.limits.%s: use only one", short, long, deployKey)
	}
	return cmp.Or(long, short)
}

func (e *entry) agreeBytes(key, deployKey string, short, long types.UnitBytes) types.UnitBytes {
	if short != 0 && long != 0 && short != long {
		e.bad(at(key), "%d bytes here and %d in deploy.resources.%s: use only one", short, long, deployKey)
	}
	return cmp.Or(long, short)
}

func (e *entry) pids(limits *types.Resource) {
	if e.c.PidsLimit != 0 && limits.Pids != 0 && e.c.PidsLimit != limits.Pids {
		e.bad(at("pids_limit"), "%d here and %d in deploy.resources.limits.pids: use only one", e.c.PidsLimit, limits.Pids)
	}
	pids := cmp.Or(limits.Pids, e.c.PidsLimit)
	if pids == 0 && (e.sets("pids_limit") || e.sets("deploy", "resources", "limits", "pids")) {
		pids = -1
	}
	fill(e, "resources.pids", &pids, defaultPIDs, pids != 0)
	e.spec.Resources.PIDs = pids
}

// blkio turns blkio_config into one list, sorted.
func (e *entry) blkio() {
	b := e.c.BlkioConfig
	if b == nil {
		return
	}
	r := &e.spec.Resources
	r.BlkioWeight = b.Weight
	for _, w := range b.WeightDevice {
		r.BlkioRates = append(r.BlkioRates, holdfast.Blkio{Path: w.Path, What: "weight", Rate: uint64(w.Weight)})
	}
	for _, list := range []struct {
		what  string
		rates []types.ThrottleDevice
	}{
		{"read-bps", b.DeviceReadBps},
		{"write-bps", b.DeviceWriteBps},
		{"read-iops", b.DeviceReadIOps},
		{"write-iops", b.DeviceWriteIOps},
	} {
		for _, t := range list.rates {
			r.BlkioRates = append(r.BlkioRates, holdfast.Blkio{Path: t.Path, What: list.what, Rate: uint64(t.Rate)})
		}
	}
	slices.SortFunc(r.BlkioRates, func(a, b holdfast.Blkio) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.What, b.What))
	})
}
