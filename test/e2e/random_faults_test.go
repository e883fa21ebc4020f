package e2e

import (
	"flag"
	"iter"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

var faultPattern = flag.String("only", "", "a regular expression: random fault runs inject only the faults whose description matches")

// longFault is the duration of a fault that Holdfast must notice, because it outlasts greenOutage.
const longFault = greenOutage + 5*time.Second

// machineFaults are the faults of all random fault runs. The nodes need disks of their own.
var machineFaults = []netlab.Kind{
	netlab.CutPower, netlab.CutPower, netlab.CutOff, netlab.CutLink, netlab.Lasting(longFault, netlab.CutOneWay), netlab.LosePackets,
	netlab.AgentDies, netlab.AgentHangs, netlab.ProcessDies("gateway"), netlab.ProcessDies("supervisor"),
	netlab.Lasting(longFault, netlab.ProcessHangs("gateway")), netlab.Lasting(longFault, netlab.ProcessHangs("supervisor")),
	netlab.Lasting(longFault, netlab.ClockJumps), netlab.Lasting(longFault, netlab.ContainerNetworkBreaks), netlab.Lasting(longFault, netlab.MTUChanges),
	netlab.LinkFlaps, netlab.RoutesFlushed, netlab.AddressesFlushed, netlab.NeighborsFlushed, netlab.SysctlsReset, netlab.FirewallFlushed,
	netlab.DiskFull, netlab.DiskSlows, netlab.DiskHangs, netlab.Lasting(longFault, netlab.DiskHangs),
	netlab.Lasting(longFault, netlab.DiskFails), netlab.Lasting(longFault, netlab.DiskTurnsReadOnly),
}

// sessionFaults need a service with sessions.
var sessionFaults = []netlab.Kind{
	netlab.ContainerDies, netlab.ProcessDies("session-store"), netlab.ProcessStops("session-store"),
	netlab.ProcessHangs("session-store"), netlab.Lasting(longFault, netlab.ProcessHangs("session-store")),
}

// randomFaults returns count faults, numbered from 1, of machineFaults and more.
func randomFaults(s *netlab.Segment, seed uint64, count int, more ...netlab.Kind) iter.Seq2[int, netlab.Fault] {
	only := regexp.MustCompile(*faultPattern)
	return func(yield func(int, netlab.Fault) bool) {
		number := 0
		for drawn, f := range s.Faults(seed, slices.Concat(machineFaults, more)...) {
			if number == 0 && drawn > 1000 {
				s.T.Fatalf("-only %s matches no fault", only)
			}
			if !only.MatchString(f.Text) {
				continue
			}
			if number++; number > count || s.T.Failed() || !yield(number, f) {
				return
			}
		}
	}
}
