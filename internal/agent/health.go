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

	"github.com/holdfast/holdfast"
)

// startProbes runs the probes of the replica's service. A service that clients reach by TCP and that names no probe is ready when
// one of its ports takes a connection: a server that is still opening its socket would fail requests. Without a port, too, it is
// ready at once.
func (t *task) startProbes(ctx context.Context, verdicts chan<- verdict) {
	readiness, liveness := t.spec.Health.Readiness, t.spec.Health.Liveness
	ports := declaredPorts(&t.spec)
	switch {
	case isCheck(t.spec.Health):
		t.startProbe(ctx, *readiness, t.askCheck(*readiness), verdicts, false, true)
	case readiness == nil && liveness != nil:
		t.startProbe(ctx, *liveness, t.ask(*liveness), verdicts, false, true)
	case readiness == nil && len(ports) == 0:
		t.setReady(true, "")
	case readiness == nil:
		t.startProbe(ctx, holdfast.Probe{StartPeriod: holdfast.Duration(time.Hour)}, t.askDeclared(ports), verdicts, false)
	default:
		t.startProbe(ctx, *readiness, t.ask(*readiness), verdicts, false)
		if liveness != nil {
			t.startProbe(ctx, *liveness, t.ask(*liveness), verdicts, true)
		}
	}
}

// isCheck reports whether h is Compose's healthcheck or an image's: one command that is both readiness and liveness.
func isCheck(h holdfast.Health) bool {
	return h.Readiness != nil && len(h.Readiness.Exec) > 0 && reflect.DeepEqual(h.Readiness, h.Liveness)
}

func (t *task) startProbe(ctx context.Context, probe holdfast.Probe, ask func(context.Context) error, verdicts chan<- verdict, liveness ...bool) {
	p := &prober{probe: withDefaults(probe), liveness: liveness, verdicts: verdicts, ask: ask}
	if f := t.agent.freezer; f != nil {
		p.excused = func(asked time.Time) bool { return f.excuses(t.replica.ID, asked) }
	}
	go p.run(ctx)
}

func (t *task) ask(probe holdfast.Probe) func(context.Context) error {
	switch {
	case probe.HTTP != nil:
		return askHTTP(t.address(), *probe.HTTP)
	case probe.TCP != 0:
		return askTCP(t.address(), probe.TCP)
	default:
		return askExec(t.agent.runtime, t.replica.ID, probe.Exec)
	}
}

const (
	// firstLook is when Docker would ask a health check for the first time.
	firstLook = 30 * time.Second
	// silentPorts is how long a service without a health check may leave its ports closed until it is taken for one that does not
	// use them; longer while another replica serves.
	silentPorts, silentBeside = 10 * time.Second, 45 * time.Second
)

// askCheck asks a health check from the start on, and not only after an interval as Docker does. What answers that early may be a
// server that the entrypoint runs for itself alone, to fill a database: so until firstLook, and for as long as that is to be seen,
// one of the ports has to take a connection as well. A check that fails from then on though the ports are open, and that has not succeeded in any replica of the
// service, is taken for one that cannot work: the error is a faulty. But a server may just be slow: unless the check's program is
// missing, that waits for the start period, and for all retries but the one with which a rollout would give up.
func (t *task) askCheck(probe holdfast.Probe) func(context.Context) error {
	check, ports, started, pid, failures := t.ask(probe), t.openPorts(), t.status.Started, t.status.PID, 0
	if !t.address().IsValid() { // its network is another's, or none
		ports = nil
	}
	worked := wasHealthy(&t.replica, &t.status) // under an earlier agent
	patience := probe.StartPeriod.Std() + time.Duration(max(probe.Retries-1, 0))*probe.Interval.Std()
	return func(ctx context.Context) error {
		age := t.agent.now().Sub(started)
		early := age < firstLook
		closed := askPorts(ctx, t.address(), ports)
		if closed != nil && (early || isFilling(pid)) {
			return closed
		}
		err := check(ctx)
		if err == nil || early || closed != nil || worked || t.beside(wasHealthy) {
			failures = 0
			return err
		}
		if failures++; failures < max(probe.Retries, 1) || age < patience && !noProgram.MatchString(err.Error()) {
			return err
		}
		return faulty{err}
	}
}

// noProgram matches what a shell or the runtime says of a program that is not there. Exit codes do not tell: "curl … || exit 1".
var noProgram = regexp.MustCompile(`: (command )?not found$|^run .*(not found|no such file)`)

// faulty is a failure of a health check that says nothing of the replica.
type faulty struct{ error }

func wasHealthy(_ *holdfast.Replica, st *holdfast.Status) bool {
	return !st.ReadyAt.IsZero() && !st.Unhealthy
}

func serves(r *holdfast.Replica, st *holdfast.Status) bool {
	return r.Desired == holdfast.Run && st.State == holdfast.Running && st.Ready
}

// beside reports whether is holds for another replica of the service.
func (t *task) beside(is func(*holdfast.Replica, *holdfast.Status) bool) bool {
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

// askDeclared is satisfied by any of the ports, and after a while also by none.
func (t *task) askDeclared(ports []uint16) func(context.Context) error {
	started, used := t.status.Started, false
	return func(ctx context.Context) error {
		err := askPorts(ctx, t.address(), ports)
		if err == nil {
			used = true
		}
		patience := silentPorts
		if !used && t.beside(serves) {
			patience = silentBeside
		}
		if used || t.agent.now().Sub(started) < patience {
			return err
		}
		return nil
	}
}

// askPorts is nil when one of the ports takes a connection, or there is none.
func askPorts(ctx context.Context, addr netip.Addr, ports []uint16) (err error) {
	for _, port := range ports {
		if err = askTCP(addr, port)(ctx); err == nil {
			return nil
		}
	}
	if len(ports) > 1 {
		return fmt.Errorf("none of the tcp ports %s takes a connection", strings.Trim(fmt.Sprint(ports), "[]"))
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

// declaredPorts are those that clients reach by TCP.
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

// openPorts are those that the service is to have open by its file or its image.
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
	case t.spec.Health.Readiness != nil || t.spec.Health.Liveness != nil:
		return "waiting for its health check"
	case len(ports) > 0:
		return "waiting for a connection to port " + strings.ReplaceAll(strings.Trim(fmt.Sprint(ports), "[]"), " ", " or ")
	}
	return ""
}

// primaryAddress is the address on the network of the highest priority, the first by name among equals.
func primaryAddress(spec *holdfast.Spec, addresses map[string]netip.Addr) netip.Addr {
	for _, a := range byPriority(spec.Networks) {
		if addr := addresses[a.Network]; addr.IsValid() {
			return addr
		}
	}
	return netip.Addr{}
}

// byPriority returns the attachments, those of the highest priority first, by name among equals.
func byPriority(all []holdfast.Attachment) []holdfast.Attachment {
	return slices.SortedFunc(slices.Values(all), func(x, y holdfast.Attachment) int {
		return cmp.Or(cmp.Compare(y.Priority, x.Priority), cmp.Compare(x.Network, y.Network))
	})
}
