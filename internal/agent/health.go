package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// startProbes starts the replica's probes. Without a probe, a service with TCP ports is ready once
// one of them accepts a connection, since requests would fail before that. One with only UDP ports
// must have opened one. Any other service is ready immediately, or once it has called its SDK.
func (t *task) startProbes(ctx context.Context, verdicts chan<- verdict) {
	readiness, liveness := t.spec.Health.Readiness, t.spec.Health.Liveness
	ports := declaredPorts(&t.spec)
	switch {
	case isHealthcheck(t.spec.Health):
		t.startProbe(ctx, *readiness, t.healthcheckProbe(*readiness), verdicts, false, true)
	case readiness == nil && liveness != nil:
		t.startProbe(ctx, *liveness, t.probeFunc(*liveness), verdicts, false, true)
	case readiness == nil && len(ports) == 0 && t.spec.RelaysUDP() && !t.usesSDK():
		t.startProbe(ctx, holdfast.Probe{StartPeriod: holdfast.Duration(time.Hour)}, t.udpPortsProbe(), verdicts, false)
	case readiness == nil && (len(ports) == 0 || t.usesSDK()):
		t.setReady(true, "")
	case readiness == nil:
		t.startProbe(ctx, holdfast.Probe{StartPeriod: holdfast.Duration(time.Hour)}, t.declaredPortsProbe(ports), verdicts, false)
	default:
		t.startProbe(ctx, *readiness, t.probeFunc(*readiness), verdicts, false)
		if liveness != nil {
			t.startProbe(ctx, *liveness, t.probeFunc(*liveness), verdicts, true)
		}
	}
}

// isHealthcheck reports whether h is a Compose or image health check: one command used for both
// readiness and liveness.
func isHealthcheck(h holdfast.Health) bool {
	return h.Readiness != nil && len(h.Readiness.Exec) > 0 && reflect.DeepEqual(h.Readiness, h.Liveness)
}

func (t *task) startProbe(ctx context.Context, probe holdfast.Probe, ask func(context.Context) error, verdicts chan<- verdict, liveness ...bool) {
	p := &prober{probe: withDefaults(probe), liveness: liveness, verdicts: verdicts, check: ask}
	if f := t.agent.freezer; f != nil {
		p.excused = func(asked time.Time) bool { return f.excuses(t.replica.ID, asked) }
	}
	go p.run(ctx)
}

func (t *task) probeFunc(probe holdfast.Probe) func(context.Context) error {
	switch {
	case probe.HTTP != nil:
		return httpProbe(t.address(), *probe.HTTP)
	case probe.TCP != 0:
		return tcpProbe(t.address(), probe.TCP)
	default:
		return execProbe(t.agent.runtime, t.replica.ID, probe.Exec)
	}
}

const (
	// dockerFirstCheck is when Docker would first run a health check.
	dockerFirstCheck = 30 * time.Second
	// portTimeout is how long a service without a health check may keep its ports closed before it
	// is assumed not to use them. portTimeoutWithPeer applies while another replica is serving.
	portTimeout, portTimeoutWithPeer = 10 * time.Second, 45 * time.Second
)

// healthcheckProbe runs a health check from the start, instead of after one interval as Docker
// does. An early success may come from a temporary server that the entrypoint runs to initialize a
// database. So until dockerFirstCheck, and while such a server is detected, one of the ports must
// also accept a connection.
//
// After that, a check that fails although the ports are open, and has never passed in any replica
// of the service, is considered broken and returns a brokenCheck. The server may just be slow, so
// unless the check's program is missing, that verdict waits for the start period and all but the
// last retry, at which a rollout would give up.
func (t *task) healthcheckProbe(probe holdfast.Probe) func(context.Context) error {
	check, ports, started, inside, failures := t.probeFunc(probe), t.openPorts(), t.status.Started, inspector(t.sandbox, t.status.PID), 0
	if !t.address().IsValid() { // it shares another network or has none
		ports = nil
	}
	worked := wasHealthy(&t.replica, &t.status) // under a previous agent
	patience := probe.StartPeriod.Std() + time.Duration(max(probe.Retries-1, 0))*probe.Interval.Std()
	return func(ctx context.Context) error {
		age := t.agent.now().Sub(started)
		early := age < dockerFirstCheck
		closed := dialAny(ctx, t.address(), ports)
		if closed != nil && (early || inside.Initializing(ctx)) {
			return closed
		}
		err := check(ctx)
		if err == nil || early || closed != nil || worked || t.anyPeer(wasHealthy) {
			failures = 0
			return err
		}
		if failures++; failures < max(probe.Retries, 1) || age < patience && !noProgram.MatchString(err.Error()) {
			return err
		}
		return brokenCheck{err}
	}
}

// noProgram matches the message of a shell or the runtime about a missing program. Exit codes are
// unreliable, as in "curl … || exit 1".
var noProgram = regexp.MustCompile(`: (command )?not found$|^run .*(not found|no such file)`)

// brokenCheck is a health check failure that says nothing about the replica's health.
type brokenCheck struct{ error }

func wasHealthy(_ *holdfast.Replica, st *holdfast.Status) bool {
	return !st.ReadyAt.IsZero() && !st.Unhealthy
}

func serves(r *holdfast.Replica, st *holdfast.Status) bool {
	return r.Desired == holdfast.Run && st.State == holdfast.Running && st.Ready
}

// anyPeer reports whether is holds for another replica of the service.
func (t *task) anyPeer(is func(*holdfast.Replica, *holdfast.Status) bool) bool {
	snap := t.agent.store.Snapshot()
	for id, r := range snap.Replicas.All("") {
		if id == t.replica.ID || r.App != t.replica.App || r.Service != t.replica.Service {
			continue
		}
		if st, ok := snap.Statuses.Get(id); ok && is(r, st) {
			return true
		}
	}
	return false
}

// declaredPortsProbe passes if any of the ports accepts a connection. It also passes if none has
// done so within the timeout.
func (t *task) declaredPortsProbe(ports []uint16) func(context.Context) error {
	started, used := t.status.Started, false
	return func(ctx context.Context) error {
		err := dialAny(ctx, t.address(), ports)
		if err == nil {
			used = true
		}
		patience := portTimeout
		if !used && t.anyPeer(serves) {
			patience = portTimeoutWithPeer
		}
		if used || t.agent.now().Sub(started) < patience {
			return err
		}
		return nil
	}
}

// dialAny returns nil if one of the ports accepts a connection, or if there are none.
func dialAny(ctx context.Context, addr netip.Addr, ports []uint16) (err error) {
	for _, port := range ports {
		if err = tcpProbe(addr, port)(ctx); err == nil {
			return nil
		}
	}
	if len(ports) > 1 {
		return fmt.Errorf("none of the tcp ports %s accepts a connection", strings.Trim(fmt.Sprint(ports), "[]"))
	}
	return err
}

func withDefaults(p holdfast.Probe) holdfast.Probe {
	for _, d := range []struct {
		field    *holdfast.Duration
		fallback time.Duration
	}{{&p.Interval, 10 * time.Second}, {&p.Timeout, 5 * time.Second}, {&p.StartInterval, 250 * time.Millisecond}} {
		if *d.field <= 0 {
			*d.field = holdfast.Duration(d.fallback)
		}
	}
	return p
}

// declaredPorts returns the TCP ports that clients connect to.
func declaredPorts(spec *holdfast.Spec) []uint16 {
	var ports []uint16
	for _, r := range spec.Routes {
		ports = append(ports, r.Port)
	}
	for _, p := range spec.Ports {
		if p.Protocol != "udp" {
			ports = append(ports, p.Target)
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// openPorts returns the TCP ports declared by the service or exposed by its image.
func (t *task) openPorts() []uint16 {
	ports := declaredPorts(&t.spec)
	for exposed := range t.config.ExposedPorts {
		text, protocol, _ := strings.Cut(exposed, "/")
		if port, err := strconv.ParseUint(text, 10, 16); err == nil && protocol != "udp" {
			ports = append(ports, uint16(port))
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// startingReason says what a started replica waits for.
func (t *task) startingReason() string {
	ports := declaredPorts(&t.spec)
	switch {
	case t.usesSDK():
		return "waiting for the server to call Ready"
	case t.spec.Health.Readiness != nil || t.spec.Health.Liveness != nil:
		return "waiting for its health check"
	case len(ports) > 0:
		return "waiting for a connection to port " + strings.ReplaceAll(strings.Trim(fmt.Sprint(ports), "[]"), " ", " or ")
	}
	return ""
}

// primaryAddress returns the address on the first network in byPriority order.
func primaryAddress(spec *holdfast.Spec, addresses map[string]netip.Addr) netip.Addr {
	for _, a := range byPriority(spec.Networks) {
		if addr := addresses[a.Network]; addr.IsValid() {
			return addr
		}
	}
	return netip.Addr{}
}

// byPriority returns the attachments sorted by descending priority, then by name.
func byPriority(all []holdfast.Attachment) []holdfast.Attachment {
	return slices.SortedFunc(slices.Values(all), func(x, y holdfast.Attachment) int {
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(x.Network, y.Network))
	})
}
