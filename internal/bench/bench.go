// Package bench measures one service in containers and in virtual machines, and reports the results. It runs a copy of
// the service in a scratch app, which shares no state with the original.
//
// It is a client of the public API. It may import package holdfast, api, internal/load, internal/sys/pause and libraries.
package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Options describe a benchmark.
type Options struct {
	Service        string            `json:"service"`
	Port           uint16            `json:"port"`           // in the replica; 0 infers it from the service
	Path           string            `json:"path,omitempty"` // to GET; "" infers it, and in a Report means that the service is not HTTP
	Rounds         int               `json:"rounds"`
	Replicas       int               `json:"replicas"` // to scale to, update and roll back
	Budget         int64             `json:"budgetBytes"`
	Duration       holdfast.Duration `json:"duration"`    // of each load test
	Connections    int               `json:"connections"` // for throughput
	Rate           int               `json:"rate"`        // requests per second, for latency
	Egress         bool              `json:"egress"`      // lets the copy connect to addresses outside the scratch app
	AllowContainer bool              `json:"-"`           // lets a service with isolation: vm run on the node's kernel
}

// Progress is called when a task begins. The task reports each of its steps, and then its end.
type Progress func(task string) (step func(string), done func(error))

// ChooseNode returns a schedulable node that can run virtual machines, and prefers one with KVM. A name or ID restricts the choice.
func ChooseNode(nodes []api.NodeView, name string) (holdfast.Node, error) {
	for _, accelerator := range []holdfast.Accelerator{holdfast.KVM, holdfast.Emulation} {
		for _, n := range nodes {
			if n.VM == accelerator && !n.Status.Dead() && !n.Status.Drained && !n.Leaving && slices.Contains([]string{"", n.Name, n.ID}, name) {
				return n.Node, nil
			}
		}
	}
	if name != "" {
		name = " named " + name
	}
	return holdfast.Node{}, holdfast.Errorf(holdfast.ErrUnsupported, "no available node%s can run virtual machines: run `holdfast node vm setup` on the node", name)
}

// Isolation measures a service of d on node. The other services of d are its dependencies, and all images must be in the
// cluster. It removes its scratch app before it returns, even if ctx is canceled.
func Isolation(ctx context.Context, c *api.Client, d holdfast.Deployment, node holdfast.Node, opt Options, progress Progress) (*Report, error) {
	if !opt.AllowContainer && slices.ContainsFunc(d.Services, func(s holdfast.Spec) bool { return s.Name == opt.Service && s.Isolation == holdfast.IsolationVM }) {
		return nil, holdfast.Errorf(holdfast.ErrInvalid,
			"service %s has isolation: vm, and the comparison would run it on the node's kernel: add --allow-container if you trust it", opt.Service)
	}
	r := &run{client: c, Options: opt, samples: samples{}}
	if err := r.prepare(ctx, d, node.ID); err != nil {
		return nil, err
	}
	if err := Clean(ctx, c, progress); err != nil {
		return nil, err
	}
	err := r.measure(ctx, node.VM, progress)
	if err := errors.Join(err, remove(context.WithoutCancel(ctx), c, r.app.Name, progress)); err != nil {
		return nil, err
	}
	return newReport(r.Options, node, r.spec.Image, r.samples, time.Now()), nil
}

// scratchName matches the results of newScratchName.
var scratchName = regexp.MustCompile(`^holdfast-bench-[0-9a-f]{8}$`)

func newScratchName() string { return fmt.Sprintf("holdfast-bench-%08x", rand.Uint32()) }

// Clean removes the scratch apps and volumes of all benchmarks, including one that is still running.
func Clean(ctx context.Context, c *api.Client, progress Progress) error {
	apps, err := c.Apps(ctx)
	if err != nil {
		return err
	}
	volumes, err := c.Volumes(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, app := range apps {
		names = append(names, app.Name)
	}
	for _, v := range volumes {
		names = append(names, v.Labels[holdfast.AppLabel])
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if scratchName.MatchString(name) {
			err = errors.Join(err, remove(ctx, c, name, progress))
		}
	}
	return err
}

// remove removes a scratch app and its volumes, if they exist.
func remove(ctx context.Context, c *api.Client, app string, progress Progress) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	_, done := progress("remove " + app)
	err := ignoreNotFound(removeApp(ctx, c, app))
	if err == nil {
		err = removeVolumes(ctx, c, app)
	}
	done(err)
	if err != nil {
		return fmt.Errorf("remove app %s: %w; try again with `holdfast service bench isolation --clean`", app, err)
	}
	return nil
}

func removeApp(ctx context.Context, c *api.Client, app string) error {
	if _, err := c.Down(ctx, app, new(holdfast.Duration(0)), false); err != nil {
		return err
	}
	for _, err := range c.WatchApp(ctx, app, 0) {
		if err != nil {
			return err
		}
	}
	return nil
}

func removeVolumes(ctx context.Context, c *api.Client, app string) error {
	volumes, err := c.Volumes(ctx)
	for _, v := range volumes {
		if v.Anonymous && v.Labels[holdfast.AppLabel] == app {
			err = errors.Join(err, ignoreNotFound(c.RemoveVolume(ctx, v.Name)))
		}
	}
	return err
}

func ignoreNotFound(err error) error {
	if errors.Is(err, holdfast.ErrNotFound) {
		return nil
	}
	return err
}
