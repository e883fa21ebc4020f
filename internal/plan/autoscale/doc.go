// Package autoscale computes a service's replica count from its load. It is pure: it turns a
// History of measurements into a Decision with a reason, without a clock, a network or randomness.
//
// The algorithm is that of Knative's autoscaler (stable and panic windows,
// serving/docs/scaling/SYSTEM.md), with the tolerance and scale-down stabilization of Kubernetes'
// HorizontalPodAutoscaler:
//
//	recommend  the largest ceil(mean over Window / (target × use)) of all signals;
//	           an unknown signal recommends the current count
//	up         when the recommendation exceeds the count by more than the tolerance;
//	           immediately when the mean over Burst exceeds target × replicas,
//	           or the requests in flight exceed twice that
//	down       to the largest recommendation of the last Down, never during a burst
//	to zero    after Idle without traffic, regardless of resource usage
//
// Every signal is a load and a capacity per replica. For Latency, the load is the request rate and
// the capacity is learned (see pace).
//
// It may import only package holdfast, api (for its report types) and libraries.
package autoscale
