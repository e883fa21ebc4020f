// Package autoscale decides how many replicas a service is to have by its load. Deciding is pure: a History of what was
// measured goes in, a Decision with its reason comes out; nothing here reads a clock, a network or a random number.
//
// The rule is that of Knative's autoscaler (stable and panic windows, serving/docs/scaling/SYSTEM.md) with the
// tolerance and the down-stabilisation of Kubernetes' HorizontalPodAutoscaler:
//
//	wish = ceil(mean over Window / (target × use))       of the signal that wishes most; what there is, of one not known
//	up   as soon as the wish is above what there is by more than the tolerance
//	     at once when the mean over Burst is above target × replicas, or what is in flight is twice that
//	down to the largest wish of the last Down, never during a burst
//	none when nobody has asked for anything for Idle, whatever replicas use
//
// Every signal is a load and how much of it one replica takes. For Latency the load is the requests that come, and how many
// one replica takes is learned (pace).
//
// May import only holdfast (the root) and libraries.
package autoscale
