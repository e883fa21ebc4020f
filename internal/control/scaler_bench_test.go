package control

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/autoscale"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// BenchmarkScaler measures one second of autoscaling 1,000 services with schedules, one of which
// scales: two evaluations and the load reports between them. "cpu-%" is relative to one core.
func BenchmarkScaler(b *testing.B) {
	const services = 1000
	ctx := b.Context()
	st, err := store.Open(ctx, mem.New())
	if err != nil {
		b.Fatal(err)
	}
	policy := autoscale.Defaults(1, 1_000_000)
	five := 5
	policy.Schedules = []holdfast.ScaleSchedule{{Cron: "0 8 * * 1-5", Timezone: "Europe/Berlin", For: holdfast.Duration(10 * time.Hour), Min: &five}}
	deployment := holdfast.Deployment{Name: "shop"}
	for i := range services {
		deployment.Services = append(deployment.Services, holdfast.Spec{
			Name: fmt.Sprintf("web%04d", i), Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: "web", Scale: &policy,
		})
	}
	if err := st.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		actions, err := plan.Deploy(snap, deployment, time.Now())
		plan.Apply(tx, actions)
		return err
	}); err != nil {
		b.Fatal(err)
	}
	l, err := st.Campaign(ctx, electionKey, "a", time.Minute)
	if err != nil {
		b.Fatal(err)
	}
	now := time.Now()
	s := &scaler{
		store: st, reasons: &Reasons{}, log: slog.New(slog.DiscardHandler), now: func() time.Time { return now }, services: map[string]*scaled{},
	}
	s.sync(st.Snapshot())
	before := cpuTime(b)
	for i := 0; b.Loop(); i++ {
		for range 2 {
			now = now.Add(autoscale.Tick)
			tick(b, ctx, s, l, i%services, float64(i))
		}
	}
	b.ReportMetric(100*(cpuTime(b)-before).Seconds()/float64(b.N), "cpu-%")
}

// tick reports load for all services, one of which grows, and runs an evaluation.
func tick(b *testing.B, ctx context.Context, s *scaler, l *store.Leadership, grows int, by float64) {
	b.Helper()
	told := nodeLoads{node: "n"}
	for i := range len(s.services) {
		load := holdfast.Load{App: "shop", Service: fmt.Sprintf("web%04d", i), Seconds: 0.5, InFlight: 12, Requests: 60}
		if i == grows {
			load.InFlight = 1000 + by*50
		}
		told.loads = append(told.loads, load)
	}
	s.record(told)
	snap := s.store.Snapshot()
	s.sync(snap)
	s.alert(ctx, l, snap)
	all := make([]*scaled, 0, len(s.services))
	for _, t := range s.services {
		all = append(all, t)
	}
	if err := s.decide(ctx, l, all); err != nil {
		b.Fatal(err)
	}
}

func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
