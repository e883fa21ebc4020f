// Package validate checks the values in a deployment. Package compose applies its rules while
// loading files, and the API server applies them to every deployment that it receives. A zero value
// is valid wherever it means the default. Rules that need the cluster's state are in internal/plan.
//
// It may import package holdfast, internal/sys and libraries.
package validate

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Problem is one violated rule.
type Problem struct {
	Path   []any  // keys and list indexes, as in a Compose file
	Item   string // text of the offending list item, or ""
	Reason string
	Kind   error // holdfast.ErrInvalid or holdfast.ErrUnsupported
}

// At is a location in a Compose file. Rules pass the problems there to Report.
type At struct {
	Report func(Problem)

	path []any
	item string
}

// Key returns the location of a child of at.
func (at At) Key(parts ...any) At {
	at.path = slices.Concat(at.path, parts)
	return at
}

// Item returns at with the text of a list item, which is used to find its line after files are
// merged.
func (at At) Item(text string) At {
	at.item = text
	return at
}

func (at At) bad(format string, args ...any) {
	at.Report(Problem{at.path, at.item, fmt.Sprintf(format, args...), holdfast.ErrInvalid})
}

func (at At) cannot(format string, args ...any) {
	at.Report(Problem{at.path, at.item, fmt.Sprintf(format, args...), holdfast.ErrUnsupported})
}

// oneOf accepts one of words, or "" for the default.
func (at At) oneOf(noun, value string, words ...string) {
	if value != "" && !slices.Contains(words, value) {
		at.bad("unknown %s %q: use %s", noun, value, OrList(words))
	}
}

func between[T cmp.Ordered](at At, v, low, high T) {
	if !(v >= low && v <= high) { // NaN, too
		at.bad("must be between %v and %v", low, high)
	}
}

func notNegative[T ~int | ~int64 | ~float64](at At, values ...T) {
	if slices.Min(values) < 0 {
		at.bad("is negative")
	}
}

// Duration refuses a negative duration.
func (at At) Duration(d holdfast.Duration) {
	if d < 0 {
		at.bad("%s is negative: durations start at 0s", d.Std())
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// Upper bounds of numbers and sizes.
const (
	MaxReplicas    = 10_000
	MaxCount       = 1_000_000 // of requests or connections in a limit
	MaxAttempts    = 10        // of a request
	MaxRetries     = 1000      // of a probe
	MaxSnapshots   = 10_000
	MaxCopies      = 50
	MaxSecretBytes = 500 << 10
	MaxConfigBytes = 1 << 20
	MaxSessionKeys = 1_000_000_000
	MaxSegment     = 64   // index of the path segment with the session ID
	MaxTokenAt     = 1400 // the largest datagram that fits every network
	MaxTokenBytes  = 64
)

// Check returns the first problem of d as an error of kind ErrInvalid or ErrUnsupported, or nil.
func Check(d *holdfast.Deployment) error {
	if err := First(d, Deployment); err != nil {
		return fmt.Errorf("deploy %s: %w", d.Name, err)
	}
	return nil
}

// First is like Check for some of the rules.
func First(d *holdfast.Deployment, rules func(At, *holdfast.Deployment)) (err error) {
	rules(At{Report: func(p Problem) {
		if err != nil {
			return
		}
		var keys []string
		for _, key := range p.Path {
			keys = append(keys, fmt.Sprint(key))
		}
		err = holdfast.Errorf(p.Kind, "%s: %s", strings.Join(keys, "."), p.Reason)
	}}, d)
	return err
}

// Deployment applies all rules to d.
func Deployment(at At, d *holdfast.Deployment) {
	files := map[holdfast.FileRef][]byte{}
	for _, f := range d.Files {
		files[holdfast.FileRef{Name: f.Name, Digest: f.Digest}] = f.Data
		if f.Secret {
			FileSize(at.Key("secrets", f.Name), f.Data, true)
		} else {
			FileSize(at.Key("configs", f.Name), f.Data, false)
		}
	}
	CrossService(at, d.Services, len(d.Others) > 0)
	Databases(at, d)
	ReplicatedVolumes(at, d)
	for i := range d.Services {
		s := &d.Services[i]
		in := at.Key(section(s), s.Name)
		Service(in, s)
		items(in, s, files)
		subnets(in, s, d.Networks)
		slotVolumes(in.Key("volumes"), s, d.Volumes)
	}
	for _, key := range sortedKeys(d.Networks) {
		Network(at.Key("networks", key), d.Networks[key])
	}
	for _, key := range sortedKeys(d.Volumes) {
		Volume(at.Key("volumes", key), d.Volumes[key])
		Copies(at.Key("volumes", key), key, d.Volumes, d.Services)
	}
	if d.Grace != nil {
		at.Key("grace").Duration(*d.Grace)
	}
}

// section returns the top-level Compose key that s belongs under.
func section(s *holdfast.Spec) string {
	if s.Mode == holdfast.Job {
		return "jobs"
	}
	return "services"
}

// addresses rejects two services with the same static address.
func addresses(at At, services []holdfast.Spec) {
	by := map[netip.Addr]*holdfast.Spec{}
	for i := range services {
		s := &services[i]
		for _, a := range s.Networks {
			if other := by[a.IPv4]; other != nil && a.IPv4.IsValid() {
				at.Key(section(s), s.Name, "networks", a.Network, "ipv4_address").bad("%s.%s already has this address", section(other), other.Name)
			}
			by[a.IPv4] = s
		}
	}
}

// items checks the lists that Service leaves out.
func items(at At, s *holdfast.Spec, files map[holdfast.FileRef][]byte) {
	for i, m := range s.Mounts {
		Mount(at.Key("volumes", i), m, s.Mounts[:i], s.Isolation)
	}
	for i, p := range s.Ports {
		Port(at.Key("ports", i), p)
	}
	routes := map[string]bool{}
	for i := range s.Routes {
		in, r := at.Key("x-holdfast", "route", i), &s.Routes[i]
		Route(in, r)
		between(in.Key("port"), r.Port, 1, 65535)
		Auth(in.Key("auth"), r.Auth)
		routeFiles(in, r, files)
		Mirror(in.Key("mirror"), r.Mirror, s.Name)
		if routes[r.Name()] {
			in.bad("%s is routed twice", r.Name())
		}
		routes[r.Name()] = true
	}
	for _, name := range s.Security.CapAdd {
		Capability(at.Key("cap_add"), name)
	}
	for _, name := range s.Security.CapDrop {
		Capability(at.Key("cap_drop"), name)
	}
}
