package render

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// seconds rounds d up to Kubernetes' unit.
func seconds(d holdfast.Duration) int32 {
	return int32(min(math.Ceil(d.Std().Seconds()), math.MaxInt32))
}

// awaited reports whether another service waits for this one to complete.
func (s *service) awaited() bool {
	return slices.ContainsFunc(s.ordered, func(other *service) bool {
		return slices.ContainsFunc(other.DependsOn, func(d holdfast.Dependency) bool { return d.Service == s.Name && d.Condition == "completed" })
	})
}

// meantToExit reports whether the service is a job. One that is never restarted, but has ports, data or clients, is a server.
func (s *service) meantToExit() bool {
	return s.Mode == holdfast.Job || s.awaited() ||
		s.Mode == holdfast.Replicated && s.Kind != holdfast.Stateful && s.Restart.Condition == "none" && len(s.declaredPorts()) == 0 && !s.isMentioned()
}

// replicas returns the least and the most pods of a replicated service.
func (s *service) replicas() (least, most int) {
	switch {
	case s.Database != nil:
		return 1, 1
	case s.Engine != nil && s.Scale != nil:
		return s.Scale.Min, s.Scale.Max
	case len(s.metrics()) > 0:
		return max(s.Scale.Min, 1), s.Scale.Max
	case s.Scale != nil:
		n := max(min(s.Replicas, s.Scale.Max), s.Scale.Min, 1)
		return n, n
	}
	return s.Replicas, s.Replicas
}

func (s *service) template() corev1.PodTemplateSpec {
	labels := s.labels()
	for _, network := range s.networks() {
		labels[networkLabel(network)] = "true"
	}
	if group := s.colocated[s.Name]; group != "" {
		labels[colocationLabel] = group
	}
	annotations := s.annotations("labels", s.Labels)
	maps.Copy(annotations, s.annotations("annotations", s.Annotations))
	return corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels, Annotations: annotations}, Spec: s.pod}
}

// annotations returns the valid annotations among Compose labels, whose values Kubernetes' labels cannot hold.
func (s *service) annotations(key string, labels map[string]string) map[string]string {
	valid := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		switch {
		case len(validation.IsQualifiedName(name)) > 0:
			s.report(Note, key, name, "%s is left out, because it is not a valid annotation name", name)
		case s.Engine != nil && key == "labels" && strings.Contains(name, "/"): // any deployer may set labels
			s.report(Note, key, name, "%s is left out, because it could change the pod's privileges: an admin can set it under annotations", name)
		default:
			valid[name] = labels[name]
		}
	}
	return valid
}

func (s *service) workloadMeta(name string) metav1.ObjectMeta {
	meta := s.meta(name)
	meta.Annotations = s.annotations("deploy.labels", s.DeployLabels)
	return meta
}

func (s *service) addWorkload() {
	if s.completes {
		s.addJobs()
		return
	}
	if s.Restart.Condition != "any" || s.Restart.MaxAttempts > 0 {
		s.note("restart", `Kubernetes restarts a server whenever it exits, also with code 0; a service that runs once needs restart: "no" and no ports`)
	}
	least, most := s.replicas()
	replicas := new(int32(least))
	if len(s.metrics()) > 0 {
		replicas = nil // the autoscaler owns it
	}
	surge, unavailable := s.updateStep()
	var workload Object
	switch {
	case s.Mode == holdfast.Global:
		workload = &appsv1.DaemonSet{TypeMeta: kind("apps/v1", "DaemonSet"), ObjectMeta: s.workloadMeta(s.name), Spec: appsv1.DaemonSetSpec{
			Selector: s.selector(), Template: s.template(), MinReadySeconds: seconds(s.Update.Delay),
			UpdateStrategy: appsv1.DaemonSetUpdateStrategy{RollingUpdate: &appsv1.RollingUpdateDaemonSet{MaxSurge: &surge, MaxUnavailable: &unavailable}},
		}}
	case s.Kind == holdfast.Stateful:
		workload = &appsv1.StatefulSet{TypeMeta: kind("apps/v1", "StatefulSet"), ObjectMeta: s.workloadMeta(s.name), Spec: appsv1.StatefulSetSpec{
			Replicas: replicas, Selector: s.selector(), Template: s.template(), ServiceName: s.name, MinReadySeconds: seconds(s.Update.Delay),
			PodManagementPolicy: appsv1.ParallelPodManagement, VolumeClaimTemplates: s.anonymousClaims(),
		}}
	default:
		workload = &appsv1.Deployment{TypeMeta: kind("apps/v1", "Deployment"), ObjectMeta: s.workloadMeta(s.name), Spec: appsv1.DeploymentSpec{
			Replicas: replicas, Selector: s.selector(), Template: s.template(), MinReadySeconds: seconds(s.Update.Delay),
			Strategy:                s.strategy(surge, unavailable),
			ProgressDeadlineSeconds: new(max(600, seconds(s.Update.Deadline+s.Update.Delay))),
		}}
	}
	s.add(workload)
	kindName := workload.GetObjectKind().GroupVersionKind().Kind
	s.workload = strings.ToLower(kindName) + "/" + s.name
	s.addAutoscaler(kindName)
	if s.Mode == holdfast.Replicated && most > 1 {
		s.add(&policyv1.PodDisruptionBudget{
			TypeMeta: kind("policy/v1", "PodDisruptionBudget"), ObjectMeta: s.meta(s.name),
			Spec: policyv1.PodDisruptionBudgetSpec{
				Selector: s.selector(), MaxUnavailable: new(intstr.FromInt32(1)), UnhealthyPodEvictionPolicy: new(policyv1.AlwaysAllow),
			},
		})
	}
}

// updateStep returns how many pods an update may add, and how many it may remove first.
func (s *service) updateStep() (surge, unavailable intstr.IntOrString) {
	step, none := intstr.FromInt(s.Update.Parallelism), intstr.FromInt32(0)
	if s.Update.Parallelism == 0 {
		step = intstr.FromString("100%")
	}
	if s.Update.Order == "stop-first" || s.holdsNode() {
		return none, step
	}
	return step, none
}

func (s *service) strategy(surge, unavailable intstr.IntOrString) appsv1.DeploymentStrategy {
	// A rolling update starts a new pod while the old one is still terminating.
	if _, most := s.replicas(); s.Update.Order == "stop-first" && (most <= s.Update.Parallelism || s.Update.Parallelism == 0) {
		return appsv1.DeploymentStrategy{Type: appsv1.RecreateDeploymentStrategyType}
	}
	return appsv1.DeploymentStrategy{RollingUpdate: &appsv1.RollingUpdateDeployment{MaxSurge: &surge, MaxUnavailable: &unavailable}}
}

// addJobs adds a Job for a service that runs once, and a CronJob for each schedule of a job.
func (s *service) addJobs() {
	spec := batchv1.JobSpec{Template: s.template()}
	spec.Template.Spec.RestartPolicy = corev1.RestartPolicyNever
	if s.Restart.Condition == "none" { // a pod that fails before the command has started is still retried
		spec.PodFailurePolicy = &batchv1.PodFailurePolicy{Rules: []batchv1.PodFailurePolicyRule{{
			Action:      batchv1.PodFailurePolicyActionFailJob,
			OnExitCodes: &batchv1.PodFailurePolicyOnExitCodesRequirement{ContainerName: &s.name, Operator: batchv1.PodFailurePolicyOnExitCodesOpNotIn, Values: []int32{0}},
		}}}
	} else {
		spec.BackoffLimit = new(int32(cmp.Or(s.Restart.MaxAttempts, math.MaxInt32)))
	}
	if s.Mode == holdfast.Global {
		s.unsupported("deploy.mode", "a Job cannot run on each node, so it runs once")
	} else if s.Mode == holdfast.Replicated && s.Replicas != 1 {
		spec.Parallelism, spec.Completions = new(int32(s.Replicas)), new(int32(s.Replicas))
	}
	s.workload = "cronjob/" + s.name
	if s.Mode != holdfast.Job || s.awaited() {
		name := versioned(s.name, spec) // a Job cannot be changed, and a new one runs again
		s.workload = "job/" + name
		if s.jobRole != nil {
			s.jobRole.Rules = append(s.jobRole.Rules, rbacv1.PolicyRule{APIGroups: []string{"batch"}, Resources: []string{"jobs"}, ResourceNames: []string{name}, Verbs: []string{"get"}})
		}
		s.add(&batchv1.Job{TypeMeta: kind("batch/v1", "Job"), ObjectMeta: s.workloadMeta(name), Spec: spec})
	}
	if s.Mode != holdfast.Job {
		return
	}
	add := func(name string, schedule batchv1.CronJobSpec) {
		schedule.JobTemplate.Spec = spec
		s.add(&batchv1.CronJob{TypeMeta: kind("batch/v1", "CronJob"), ObjectMeta: s.workloadMeta(name), Spec: schedule})
	}
	if len(s.Triggers) == 0 { // a template for kubectl create job --from
		add(s.name, batchv1.CronJobSpec{Schedule: "@yearly", Suspend: new(true)})
	}
	for i, t := range s.Triggers {
		schedule := batchv1.CronJobSpec{Schedule: t.Cron, TimeZone: new(cmp.Or(t.Timezone, "Etc/UTC")), ConcurrencyPolicy: batchv1.ForbidConcurrent}
		if t.MissedFires == "skip" && t.Concurrency != "queue" { // without a deadline, a missed or blocked run starts late
			schedule.StartingDeadlineSeconds = new(int64(30))
		}
		if i == 0 {
			add(s.name, schedule)
			continue
		}
		add(fmt.Sprint(s.name, "-", i+1), schedule)
		s.note("triggers.schedule", "each schedule is a CronJob of its own, so their runs can overlap")
	}
}

// metrics returns the autoscaling signals that Kubernetes measures, as amounts per pod.
func (s *service) metrics() (metrics []autoscalingv2.MetricSpec) {
	if s.Scale == nil {
		return nil
	}
	add := func(name corev1.ResourceName, value *resource.Quantity) {
		metrics = append(metrics, autoscalingv2.MetricSpec{Type: autoscalingv2.ResourceMetricSourceType, Resource: &autoscalingv2.ResourceMetricSource{
			Name: name, Target: autoscalingv2.MetricTarget{Type: autoscalingv2.AverageValueMetricType, AverageValue: value},
		}})
	}
	for _, signal := range s.Scale.Signals {
		if r := s.Resources; signal.Kind == holdfast.CPU {
			add(corev1.ResourceCPU, new(cores(signal.Target*cmp.Or(r.ReservedCPUs, r.CPUs, 1))))
		} else if signal.Kind == holdfast.Memory {
			add(corev1.ResourceMemory, new(bytesOf(int64(signal.Target*float64(cmp.Or(r.MemoryBytes, r.ReservedMemBytes))))))
		}
	}
	return metrics
}

func (s *service) addAutoscaler(workloadKind string) {
	if s.Scale == nil {
		return
	}
	metrics := s.metrics()
	least, most := s.replicas()
	if len(metrics) == 0 {
		s.unsupported("x-holdfast.scale", "Kubernetes scales on cpu and memory only, so the replica count is fixed at %d: add such a target", least)
		return
	}
	if len(metrics) < len(s.Scale.Signals) || s.Scale.Min == 0 || len(s.Scale.Schedules) > 0 || s.Scale.Limit > 0 || s.Scale.Webhook != "" {
		s.note("x-holdfast.scale", "Kubernetes scales on cpu and memory only, never to zero, and without schedules, request limits or a webhook")
	}
	s.add(&autoscalingv2.HorizontalPodAutoscaler{
		TypeMeta: kind("autoscaling/v2", "HorizontalPodAutoscaler"), ObjectMeta: s.meta(s.name),
		Spec: autoscalingv2.HorizontalPodAutoscalerSpec{
			ScaleTargetRef: autoscalingv2.CrossVersionObjectReference{APIVersion: "apps/v1", Kind: workloadKind, Name: s.name},
			MinReplicas:    new(int32(least)), MaxReplicas: int32(most), Metrics: metrics,
			Behavior: &autoscalingv2.HorizontalPodAutoscalerBehavior{
				ScaleDown: &autoscalingv2.HPAScalingRules{StabilizationWindowSeconds: new(min(seconds(s.Scale.Down), 3600))},
			},
		},
	})
}
