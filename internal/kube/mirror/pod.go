// Package mirror reconciles an app's replicas with its pods. It is pure. Observe gives each replica a pod and derives its status;
// Scale returns the changes to workloads that make Kubernetes run the replicas that the planner wants.
//
// It may import package holdfast, internal/database, package render and Kubernetes' API types.
package mirror

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/sys/linuxsig"
)

// Workload names a workload in the app's namespace. Kind is one of render's.
type Workload struct{ Kind, Name string }

// Pod is what the engine needs of a pod.
type Pod struct {
	Name, UID string
	Service   string   // as render.ContainerName returns it
	Workload  Workload // zero if it has none
	Identity  string   // see render.Instance.Identity
	Node      string
	IP        netip.Addr
	Created   time.Time
	Uses      []string // see Uses

	Grace    int64 // seconds; if Deleting, those of the deletion
	Deleting bool
	Marked   bool   // its ReplicaSet removes it first
	Finished bool   // none of its containers will run again
	Evicted  string // why the kubelet ended or refused it; "" if it did not
	Roles    Roles

	// Waiting says why the container has not started.
	Waiting       string
	Unschedulable bool
	Stuck         bool   // the kubelet failed to pull or create a container, and tries again
	Hook          bool   // a pre_start hook is running
	FailedInit    string // the name of an init container that has failed

	// The rest describes the container's current run.
	Restarts int32
	Started  time.Time // zero until it runs
	Ready    bool
	Exit     *Exit // nil until it has ended
	LastExit *Exit // of the previous run
}

// Roles says which clients may use the pod of a database's member.
type Roles struct{ Primary, Reader, Ready bool }

// Exit is how a container ended.
type Exit struct {
	Code    int
	OOM     bool
	Lost    bool   // the container vanished, as in a reboot
	Message string // why it could not be started; "" if it was
}

// Summarize returns the Pod of p.
func Summarize(p *corev1.Pod) *Pod {
	pod := &Pod{
		Name: p.Name, UID: string(p.UID), Service: p.Labels[render.NameLabel], Identity: p.Annotations[render.IdentityAnnotation], Node: p.Spec.NodeName, Created: p.CreationTimestamp.Time,
		Uses: Uses(&p.Spec), Grace: *cmp.Or(p.DeletionGracePeriodSeconds, p.Spec.TerminationGracePeriodSeconds, new(int64)), Deleting: p.DeletionTimestamp != nil,
		Marked: p.Annotations[corev1.PodDeletionCost] != "", Finished: p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded,
		Roles: Roles{Primary: p.Labels[render.PrimaryLabel] == "true", Reader: p.Labels[render.ReaderLabel] == "true"},
	}
	if owner := metav1.GetControllerOf(p); owner != nil {
		pod.Workload = Workload{strings.Replace(owner.Kind, "ReplicaSet", render.Deployment, 1), p.Labels[render.WorkloadLabel]}
	}
	pod.IP, _ = netip.ParseAddr(p.Status.PodIP)
	if pod.Finished && p.Status.Reason != "" {
		pod.Evicted = oneLine(cmp.Or(p.Status.Message, p.Status.Reason))
	}
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			why, _, _ := strings.Cut(c.Message, " preemption:")
			why, _, _ = strings.Cut(why, " no new claims to deallocate")
			pod.Waiting, pod.Unschedulable = "its pod cannot be scheduled: "+oneLine(why), true
		}
		pod.Roles.Ready = pod.Roles.Ready || c.Type == render.MemberReady && c.Status == corev1.ConditionTrue
	}
	for _, c := range p.Status.InitContainerStatuses {
		if end := cmp.Or(c.State.Terminated, c.LastTerminationState.Terminated); end != nil && end.ExitCode != 0 && !c.Ready && !exitOf(end).Lost {
			pod.FailedInit, pod.Waiting = c.Name, fmt.Sprintf("init container %s: %s", c.Name, exitOf(end).reason())
		}
		pod.Hook = pod.Hook || c.State.Running != nil && strings.HasPrefix(c.Name, render.PreStartPrefix)
		pod.noteWaiting(c.State.Waiting)
	}
	if i := slices.IndexFunc(p.Status.ContainerStatuses, func(c corev1.ContainerStatus) bool { return c.Name == pod.Service }); i >= 0 {
		pod.noteContainer(&p.Status.ContainerStatuses[i]) // an admission webhook may have added others
	}
	return pod
}

func (p *Pod) noteContainer(c *corev1.ContainerStatus) {
	p.Restarts, p.Ready, p.LastExit = c.RestartCount, c.Ready, exitOf(c.LastTerminationState.Terminated)
	switch state := c.State; {
	case state.Running != nil:
		p.Started = state.Running.StartedAt.Time
	case state.Terminated != nil:
		p.Started, p.Exit = state.Terminated.StartedAt.Time, exitOf(state.Terminated)
	default: // the restart count rises only when the next run begins
		p.Exit = p.LastExit
		p.noteWaiting(state.Waiting)
	}
}

func (p *Pod) noteWaiting(w *corev1.ContainerStateWaiting) {
	if w == nil || p.Waiting != "" {
		return
	}
	if strings.Contains(w.Reason, "Image") {
		p.Waiting, p.Stuck = "its node cannot pull an image: "+oneLine(w.Message), true
	} else if strings.HasSuffix(w.Reason, "Error") {
		p.Waiting, p.Stuck = "its container cannot be created: "+oneLine(w.Message), true
	}
}

func exitOf(t *corev1.ContainerStateTerminated) *Exit {
	if t == nil {
		return nil
	}
	e := &Exit{Code: int(t.ExitCode), OOM: t.Reason == "OOMKilled", Lost: strings.HasSuffix(t.Reason, "Unknown")}
	if t.Reason == "StartError" || t.Reason == "ContainerCannotRun" {
		e.Message = oneLine(t.Message)
	}
	return e
}

func (e *Exit) reason() string {
	switch {
	case e.Message != "":
		return e.Message
	case e.Lost:
		return "its container is gone: the node was restarted"
	case e.OOM:
		return "killed: out of memory"
	case e.Code > 128 && e.Code < 128+65:
		return "killed by " + linuxsig.Name(syscall.Signal(e.Code-128))
	}
	return fmt.Sprintf("exited with code %d", e.Code)
}

// oneLine makes a message of Kubernetes fit into a status.
func oneLine(text string) string {
	const limit = 500
	return fmt.Sprintf("%.*s", limit, strings.Join(strings.Fields(text), " "))
}

// Uses returns the Secrets and ConfigMaps that a pod needs, as KIND/NAME.
func Uses(pod *corev1.PodSpec) (uses []string) {
	for _, v := range pod.Volumes {
		if v.Secret != nil {
			uses = append(uses, "Secret/"+v.Secret.SecretName)
		} else if v.ConfigMap != nil {
			uses = append(uses, "ConfigMap/"+v.ConfigMap.Name)
		}
	}
	for _, c := range pod.Containers {
		for _, v := range c.Env {
			if v.ValueFrom != nil && v.ValueFrom.SecretKeyRef != nil {
				uses = append(uses, "Secret/"+v.ValueFrom.SecretKeyRef.Name)
			}
		}
	}
	return uses
}
