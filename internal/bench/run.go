package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	stepTimeout = 5 * time.Minute // for one replica to start or stop
	settleTime  = 2 * time.Second // before replicas count as idle
)

// run is the state of a benchmark.
type run struct {
	Options
	client     *api.Client
	app        holdfast.Deployment // the scratch app
	spec       *holdfast.Spec      // the measured service, in app
	host       string              // of requests
	knownHTTP  bool                // a route or the user says that the service speaks HTTP
	imageBytes int64
	replicas   []string // IDs, as of the last change
	samples    samples
}

type step struct {
	name string
	do   func(context.Context) error
}

// prepare derives the scratch app and the request from d.
func (r *run) prepare(ctx context.Context, d holdfast.Deployment, node string) (err error) {
	d.Services = slices.Clone(d.Services)
	at := slices.IndexFunc(d.Services, func(s holdfast.Spec) bool { return s.Name == r.Service })
	if at < 0 || d.Services[at].Mode == holdfast.Job {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s is not a long-running service", r.Service)
	}
	for i, s := range d.Services {
		img, err := r.client.Image(ctx, s.Image)
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
		if d.Services[i].ImageVolumes = img.Volumes; i == at {
			r.imageBytes = img.SizeBytes
		}
	}
	if r.app, err = scratch(d, newScratchName(), node, r.Egress); err != nil {
		return err
	}
	original := &d.Services[at]
	if r.Port = cmp.Or(r.Port, portOf(original)); r.Port == 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "service %s declares no TCP port: name one with --port", r.Service)
	}
	r.knownHTTP = r.Path != "" || original.SpeaksHTTP(holdfast.Port{Target: r.Port})
	host, path := requestOf(original)
	r.host, r.Path = host, cmp.Or(r.Path, path)
	r.spec = &r.app.Services[at]
	r.spec.Health = scratchHealth(original, r.Port)
	return nil
}

// measure runs the variants in turns, and swaps their order in each round so that a drift in the node's load affects both.
// Round 0 is not recorded: it starts the dependencies and fills the node's caches.
func (r *run) measure(ctx context.Context, accelerator holdfast.Accelerator, progress Progress) error {
	order := []string{holdfast.IsolationContainer, holdfast.IsolationVM}
	for round := range r.Rounds + 1 {
		name, steps := "warm-up", []step{{"start", r.warmUp}, {"stop", r.stop}}
		if round > 0 {
			name, steps = fmt.Sprintf("round %d of %d", round, r.Rounds), r.steps()
		}
		for _, r.spec.Isolation = range order {
			if err := runTask(ctx, name+", "+label(r.spec.Isolation, accelerator), steps, progress); err != nil {
				return err
			}
		}
		slices.Reverse(order)
	}
	return nil
}

func runTask(ctx context.Context, name string, steps []step, progress Progress) error {
	begin, done := progress(name)
	for _, s := range steps {
		begin(s.name)
		if err := s.do(ctx); err != nil {
			err = cmp.Or(ctx.Err(), err)
			done(err)
			return fmt.Errorf("%s: %s: %w", name, s.name, err)
		}
	}
	done(nil)
	return nil
}

func (r *run) steps() []step {
	steps := []step{{"start", r.timed(firstResponse, r.start)}}
	if r.Path != "" {
		steps = append(steps, step{"throughput and latency", r.load})
	}
	return append(steps,
		step{"scale", r.timed(scaleTime, func(ctx context.Context) error { return r.deploy(ctx, r.Replicas) })},
		step{"update", r.timed(updateTime, r.update)},
		step{"roll back", r.timed(rollbackTime, r.rollBack)},
		step{"memory and disk", r.footprint},
		step{"stop", r.stop},
	)
}

func (r *run) record(m metricID, value float64) {
	key := series{m, r.spec.Isolation}
	r.samples[key] = append(r.samples[key], value)
}

func (r *run) timed(m metricID, do func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		begin := time.Now()
		err := do(ctx)
		r.record(m, time.Since(begin).Seconds())
		return err
	}
}

func (r *run) warmUp(ctx context.Context) error {
	if err := r.deploy(ctx, 1); err != nil {
		return err
	}
	if r.spec.Isolation == holdfast.IsolationContainer && !r.knownHTTP && !r.speaksHTTP(ctx) {
		r.Path = ""
	}
	return r.awaitResponse(ctx)
}

func (r *run) start(ctx context.Context) error {
	r.changeSpec()
	r.app.RenewVolumes = true // so that a database initializes in every round
	err := r.deploy(ctx, 1)
	if r.app.RenewVolumes = false; err != nil {
		return err
	}
	return r.awaitResponse(ctx)
}

// changeSpec makes the next deployment a new release.
func (r *run) changeSpec() {
	r.spec.Labels = map[string]string{"holdfast.bench": time.Now().Format(time.RFC3339Nano)}
}

func (r *run) update(ctx context.Context) error {
	before := r.spec.Labels
	defer func() { r.spec.Labels = before }() // as after the rollback that follows
	r.changeSpec()
	return r.deploy(ctx, r.Replicas)
}

func (r *run) rollBack(ctx context.Context) error {
	changes, err := r.client.Rollback(ctx, r.app.Name, r.Service, 0, false)
	if err != nil {
		return err
	}
	return r.await(ctx, changes.Revision, r.Replicas)
}

func (r *run) stop(ctx context.Context) error { return r.deploy(ctx, 0) }

// footprint records the mean memory and disk use of the idle replicas.
func (r *run) footprint(ctx context.Context) error {
	if err := pause.For(ctx, settleTime); err != nil {
		return err
	}
	var memory, writable, guest int64
	var n float64
	for usage, err := range r.client.Stats(ctx, r.app.Name, r.Service, time.Second, 1) {
		if err != nil {
			return err
		}
		for _, replica := range usage.Replicas {
			disk, err := r.client.DiskUsage(ctx, replica.ID)
			if err != nil {
				return err
			}
			memory, writable, n = memory+replica.Stats.Memory+replica.Stats.MemoryOverhead, writable+disk.Writable, n+1
			if r.spec.Isolation == holdfast.IsolationVM {
				guest = disk.Guest
			}
		}
	}
	if memory == 0 {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the node reports no memory use")
	}
	r.record(replicaMemory, float64(memory)/n)
	r.record(density, float64(r.Budget/(memory/int64(n))))
	r.record(replicaDisk, float64(writable)/n)
	r.record(sharedDisk, float64(r.imageBytes+guest))
	return nil
}

// deploy deploys the scratch app with n replicas of the service, and waits for them.
func (r *run) deploy(ctx context.Context, n int) error {
	r.spec.Replicas = n
	// A request that is abandoned could still create the app after the cleanup.
	finish, cancel := context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
	defer cancel()
	changes, err := r.client.Deploy(finish, r.app, false)
	if err != nil {
		return err
	}
	return r.await(ctx, changes.Revision, n)
}

// await waits until the service has n ready replicas of its current release, and no others.
func (r *run) await(ctx context.Context, revision int64, n int) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout*time.Duration(n+1))
	defer cancel()
	for app, err := range r.client.WatchApp(ctx, r.app.Name, revision) {
		if err != nil {
			return err
		}
		for _, s := range app.Services {
			switch {
			case app.Removing:
			case s.Rollout.Phase == holdfast.Halted:
				return r.failure(ctx, s.Name, s.Rollout.Reason)
			case s.Backoff.Lost || s.Backoff.NoCapacity || s.Backoff.Failures > 3:
				return r.failure(ctx, s.Name, s.Backoff.Reason)
			case s.Name == r.Service:
				r.replicas = liveReplicas(s)
				if p := s.Rollout.Phase; s.Updated == n && len(r.replicas) == n && (p == holdfast.Done || p == holdfast.RolledBack) {
					return nil
				}
			}
		}
	}
	return holdfast.Errorf(holdfast.ErrConflict, "app %s was removed; only one benchmark can run at a time", r.app.Name)
}

func liveReplicas(s api.ServiceView) (ids []string) {
	for _, r := range s.Replicas {
		if !r.Status.State.Ended() {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// failure returns an error with the last log lines of a service, because the cleanup removes them.
func (r *run) failure(ctx context.Context, service, reason string) error {
	const tail = 5
	var lines []string
	for line, err := range r.client.Logs(ctx, r.app.Name, api.LogsRequest{Services: []string{service}, Tail: tail}) {
		if err == nil {
			lines = append(lines, line.Text)
		}
	}
	for _, line := range lines[max(0, len(lines)-tail):] {
		reason += "\n  | " + line
	}
	return fmt.Errorf("the copy of service %s failed: %s", service, reason)
}
