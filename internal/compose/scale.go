package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// scale reads the autoscaling policy in x-holdfast.scale.
func (e *entry) scale() {
	v, ok := e.extensionValue("scale")
	if !ok {
		return
	}
	r := e.read(at("x-holdfast", "scale"), v)
	lowest := r.numberOr("min", 0, validate.MaxReplicas, 1)
	most, given := r.number("max", 1, validate.MaxReplicas)
	if !given {
		e.bad(r.where, "needs max: the maximum number of replicas")
		return
	}
	out := autoscale.Defaults(lowest, most)
	r.signals(&out)
	r.pace(&out)
	r.schedules(&out)
	out.Limit, _ = r.number("limit", 1, validate.MaxCount)
	if out.Limit > 0 && !slices.ContainsFunc(out.Signals, func(s holdfast.Signal) bool { return s.Kind == holdfast.InFlight }) {
		// Requests queued at the gateways show up in no other signal.
		out.Signals = append(out.Signals, holdfast.Signal{Kind: holdfast.InFlight, Target: float64(out.Limit)})
	}
	slices.SortStableFunc(out.Signals, func(a, b holdfast.Signal) int { return cmp.Compare(a.Kind, b.Kind) })
	out.Webhook = r.httpURL("webhook")
	r.done()
	e.spec.Scale = &out
}

// signalKey pairs a signal kind with the parser for its target.
type signalKey struct {
	kind holdfast.SignalKind
	read func(r *reader, key string) float64
}

var signalKeys = []signalKey{
	{holdfast.InFlight, (*reader).quantity},
	{holdfast.Rate, (*reader).quantity},
	{holdfast.Latency, (*reader).seconds},
	{holdfast.CPU, (*reader).share},
	{holdfast.Memory, (*reader).share},
	{holdfast.Connections, (*reader).quantity},
	{holdfast.Live, (*reader).quantity},
}

// signals reads the per-replica targets.
func (r *reader) signals(out *holdfast.Scale) {
	t := r.section("target")
	if t == nil {
		return
	}
	var signals []holdfast.Signal
	for _, k := range signalKeys {
		if _, given := t.get(string(k.kind)); given {
			signals = append(signals, holdfast.Signal{Kind: k.kind, Target: k.read(t, string(k.kind))})
		}
	}
	if list, given := t.get(string(holdfast.External)); given {
		signals = append(signals, t.external(list)...)
	}
	t.done()
	out.Signals = signals
}

// external reads a list of {url, query, target}.
func (r *reader) external(v any) []holdfast.Signal {
	list, ok := v.([]any)
	if !ok {
		list = []any{v}
	}
	var out []holdfast.Signal
	for i, item := range list {
		where := r.at(string(holdfast.External))
		if ok {
			where = append(where, i)
		}
		s := r.e.read(where, item)
		signal := holdfast.Signal{Kind: holdfast.External, URL: s.httpURL("url"), Query: s.text("query"), Target: s.quantity("target")}
		if signal.URL == "" {
			r.e.bad(where, "needs a url that returns a number, or a Prometheus url and a query")
		}
		s.done()
		out = append(out, signal)
	}
	return out
}

// pace reads the scaling windows and rates.
func (r *reader) pace(out *holdfast.Scale) {
	if _, given := r.get("use"); given {
		out.Use = r.share("use")
	}
	out.Window = r.duration("window", out.Window, false)
	out.Burst = r.duration("burst", out.Burst, false)
	out.Down = r.duration("down", out.Down, false)
	out.Idle = r.duration("idle", out.Idle, false)
	out.Hold = r.duration("hold", 0, false)
	if _, given := r.get("up_rate"); given {
		out.UpRate = r.quantity("up_rate")
	}
	if _, given := r.get("down_rate"); given {
		out.DownRate = r.quantity("down_rate")
	}
	if _, given := r.get("tolerance"); given {
		out.Tolerance = r.share("tolerance")
	}
}

func (r *reader) schedules(out *holdfast.Scale) {
	v, ok := r.get("schedule")
	if !ok {
		return
	}
	list, ok := v.([]any)
	if !ok {
		r.e.bad(r.at("schedule"), "must be a list of {cron, for, min, max}")
		return
	}
	for i, item := range list {
		out.Schedules = append(out.Schedules, r.e.read(r.at("schedule", i), item).schedule())
	}
}

// schedule reads one scheduled override of the bounds.
func (r *reader) schedule() holdfast.ScaleSchedule {
	s := holdfast.ScaleSchedule{Cron: r.text("cron"), Timezone: r.text("timezone"), For: r.duration("for", 0, false)}
	if n, given := r.number("min", 0, validate.MaxReplicas); given {
		s.Min = &n
	}
	if n, given := r.number("max", 1, validate.MaxReplicas); given {
		s.Max = &n
	}
	r.done()
	return s
}

// quantity reads a number above 0.
func (r *reader) quantity(key string) float64 {
	v, ok := r.get(key)
	if !ok {
		r.e.bad(r.where, "needs %s", key)
		return 1
	}
	n, err := strconv.ParseFloat(fmt.Sprint(v), 64)
	if err != nil || !(n > 0 && n < 1e12) {
		r.e.bad(r.at(key), "must be a number above 0")
		return 1
	}
	return n
}

// share reads "70%" or 0.7.
func (r *reader) share(key string) float64 {
	v, _ := r.get(key)
	number, percent := strings.CutSuffix(fmt.Sprint(v), "%")
	n, err := strconv.ParseFloat(number, 64)
	if percent {
		n /= 100
	}
	if err != nil || !(n > 0 && n <= 100) {
		r.e.bad(r.at(key), "must be a fraction such as 70%% or 0.7")
		return 1
	}
	return n
}

// seconds reads a duration.
func (r *reader) seconds(key string) float64 {
	return max(r.duration(key, 0, false).Std().Seconds(), 1e-6)
}

// httpURL reads an HTTP URL, or returns "" if the key is absent.
func (r *reader) httpURL(key string) string {
	text := r.text(key)
	validate.HTTPURL(r.e.rules(r.at(key)...), text)
	return text
}
