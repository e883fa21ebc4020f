package main

import (
	"math"
	"time"

	"github.com/holdfast/holdfast/internal/plan/autoscale"
)

// hpa models the Kubernetes HorizontalPodAutoscaler (autoscaling/v2) with its documented defaults.
// It evaluates every 15 s, on a metric up to 15 s old, with a tolerance of 0.1. It scales up by
// 100% or 4 pods per 15 s, whichever is more, and down to the highest recommendation of the last
// 300 s. It uses the default metric, CPU at 80% of the request.
type hpa struct {
	each   float64
	metric float64 // per-replica utilization at the last scrape
	wishes []stamped
}

type stamped struct {
	at time.Time
	n  int
}

func (*hpa) Every() time.Duration { return 15 * time.Second }

func (h *hpa) Replicas(now time.Time, seen autoscale.Seen) int {
	last := h.metric // the previous scrape: the controller sees a value up to 15 s old
	h.metric = min(seen.InFlight/float64(max(seen.Ready, 1))/h.each, 1)
	wish := seen.Current
	if ratio := last / 0.8; math.Abs(ratio-1) > 0.1 {
		wish = int(math.Ceil(float64(seen.Ready) * ratio))
	}
	wish = min(max(wish, 1), max(2*seen.Current, seen.Current+4))
	h.wishes = append(h.wishes, stamped{now, wish})
	for now.Sub(h.wishes[0].at) > 300*time.Second {
		h.wishes = h.wishes[1:]
	}
	if wish >= seen.Current {
		return wish
	}
	for _, w := range h.wishes {
		wish = max(wish, w.n)
	}
	return min(wish, seen.Current)
}

// kpa models the Knative autoscaler with its documented defaults. It evaluates every 2 s, and
// averages concurrency over a 60 s stable window and a 6 s panic window. It aims for 70% of the
// target and panics at twice the desired load. It scales up at most a thousandfold and down at most
// by half.
type kpa struct {
	each    float64
	history []float64 // one mean per evaluation
	panicAt time.Time
	most    int // during a panic
}

func (*kpa) Every() time.Duration { return 2 * time.Second }

func (k *kpa) mean(looks int) float64 {
	var sum float64
	from := max(0, len(k.history)-looks)
	for _, v := range k.history[from:] {
		sum += v
	}
	return sum / float64(len(k.history)-from)
}

func (k *kpa) Replicas(now time.Time, seen autoscale.Seen) int {
	if k.history = append(k.history, seen.InFlight); len(k.history) > 30 {
		k.history = k.history[1:]
	}
	target, ready := k.each*0.7, float64(max(seen.Ready, 1))
	up, down := math.Ceil(1000*ready), math.Floor(ready/2)
	stable := min(max(math.Ceil(k.mean(30)/target), down), up)
	short := min(max(math.Ceil(k.mean(3)/target), down), up)
	switch over := short/ready >= 2; {
	case over && k.panicAt.IsZero():
		k.panicAt, k.most = now, 0
	case over:
		k.panicAt = now
	case !k.panicAt.IsZero() && now.Sub(k.panicAt) > 60*time.Second:
		k.panicAt = time.Time{}
	}
	wish := int(stable)
	if !k.panicAt.IsZero() {
		k.most = max(k.most, int(short), seen.Ready)
		wish = max(k.most, wish)
	}
	return max(wish, 1)
}
