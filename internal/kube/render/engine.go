package render

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Labels and annotations of the engine's objects.
const (
	// OwnerLabel marks everything that an installation has created. Its value is the installation's namespace.
	OwnerLabel = "holdfast.installation"
	// WorkloadLabel is the name of a pod's workload.
	WorkloadLabel = "holdfast.workload"
	// PrimaryLabel and ReaderLabel are "true" on the pods that a database's name and its read-only name lead to.
	PrimaryLabel, ReaderLabel = "holdfast.primary", "holdfast.reader"
	// IdentityAnnotation holds Instance.Identity, on a workload and its pods.
	IdentityAnnotation = "holdfast.identity"
	// AppAnnotation, VolumeAnnotation and NodeAnnotation say which copy of which volume a claim is.
	AppAnnotation, VolumeAnnotation, NodeAnnotation = "holdfast.app", "holdfast.volume", "holdfast.node"
	// MemberReady is the readiness gate of a database's pod, which tells disruption budgets whether a failover could use it.
	MemberReady corev1.PodConditionType = "holdfast.member-ready"
)

// Kinds of workload.
const (
	Deployment  = "Deployment"  // one for each release
	StatefulSet = "StatefulSet" // one of a single pod for each slot and release
	Job         = "Job"         // one for each replica
)

// AppKinds are the kinds of object that the engine creates in an app's namespace, workloads first.
var AppKinds = []string{Deployment, StatefulSet, Job, "Service", "Secret", "ConfigMap", "NetworkPolicy", "PodDisruptionBudget", "PersistentVolumeClaim"}

// AppSelector returns the label selector of an app's objects.
func AppSelector(app string) string { return appLabel + "=" + Label(app) }

// ContainerName returns the name of the main container in the pods of a service.
func ContainerName(service string) string { return dnsLabel(service, maxWorkloadName) }

// WorkloadKind returns the kind of the workloads that run spec. Only a Job's container can end without being restarted.
func WorkloadKind(spec *holdfast.Spec) string {
	switch {
	case spec.Mode == holdfast.Job || spec.Restart.Condition != "any" || spec.Restart.MaxAttempts > 0:
		return Job
	case spec.Kind == holdfast.Stateful || ownsSessions(spec):
		return StatefulSet
	}
	return Deployment
}

func ownsSessions(spec *holdfast.Spec) bool {
	return spec.Sessions != nil && spec.Sessions.Mode == holdfast.OwnedSessions
}

// Instance is a replica, and what its pod needs from the cluster state.
type Instance struct {
	Replica *holdfast.Replica
	Release *holdfast.Release
	// Secrets are environment variables, as NAME=value, that must not appear in the pod's spec.
	Secrets []string
	// Manager is the configuration of a database's manager; nil for other services.
	Manager *database.Config
}

// Workload returns the kind and the name of the replica's workload.
func (i Instance) Workload() (kind, name string) {
	const room = 38 // for the service's name; a StatefulSet's may have 52 bytes
	r := i.Replica
	switch kind, name = WorkloadKind(&i.Release.Spec), dnsLabel(r.Service, room); kind {
	case Job:
		return kind, fmt.Sprint(name, "-", r.Slot, r.ID[strings.LastIndexByte(r.ID, '-'):])
	case StatefulSet:
		return kind, fmt.Sprint(name, "-", r.Slot, "-r", r.Release)
	}
	return kind, fmt.Sprint(name, "-r", r.Release)
}

// Identity is equal for those replicas of a workload that can run in each other's pods.
func (i Instance) Identity() string {
	r := i.Replica
	identity := fmt.Sprint(i.Release.Created.UnixNano(), "/", r.Node, "/", r.Lineage) // release numbers start again after down
	if ownsSessions(&i.Release.Spec) {                                                // the pod has the replica's token
		identity += "/" + r.ID
	}
	return identity
}

// Command returns the command line of a container of spec.
func Command(spec *holdfast.Spec, image Image) []string {
	entrypoint, command := spec.Process.Entrypoint, spec.Process.Command
	if entrypoint == nil {
		if entrypoint = image.Config.Entrypoint; command == nil {
			command = image.Config.Cmd
		}
	}
	return slices.Concat(entrypoint, command)
}

// Check reports the settings of in.App that the engine cannot run as the native one does. in.Engine must be set, as for Shared
// and Workload.
func Check(in Input) []Finding {
	a := newEngineApp(in)
	a.networkPolicies()
	for _, s := range a.ordered {
		s.instance.Replica = &holdfast.Replica{App: a.App.Name}
		s.checkLimits()
		s.checkPorts()
		s.addServices()
		s.buildPod()
	}
	return a.findings
}

// Shared returns the objects of an app that belong to no replica: Services, network policies and disruption budgets. The
// Replicas of each stateful service must be its current count.
func Shared(in Input) []Object {
	a := newEngineApp(in)
	a.networkPolicies()
	for _, s := range a.ordered {
		s.addServices()
		s.addBudget()
	}
	return a.objects
}

// Workload returns the workload of a replica without a count, and the claims, Secrets and ConfigMaps that its pods need. In
// in.App, the replica's service must have the spec of the replica's release.
func Workload(in Input, i Instance) (workload Object, needs []Object, err error) {
	a := newEngineApp(in)
	s := a.services[i.Replica.Service]
	if s == nil {
		return nil, nil, holdfast.Errorf(holdfast.ErrUnsupported, "service %s has no pods", i.Replica.Service)
	}
	s.instance, a.findings = i, nil
	s.buildPod()
	if n := slices.IndexFunc(a.findings, func(f Finding) bool { return f.Severity == Invalid }); n >= 0 {
		return nil, nil, a.findings[n].Err()
	}
	s.add(s.engineWorkload())
	return a.objects[len(a.objects)-1], a.objects[:len(a.objects)-1], nil
}

// Err returns f as an error of kind ErrUnsupported.
func (f Finding) Err() error {
	return holdfast.Errorf(holdfast.ErrUnsupported, "%s: %s", strings.TrimSuffix("services."+f.Service+"."+f.Key, "."), f.Message)
}

func newEngineApp(in Input) *app {
	in.Options = in.Engine.Options
	in.App.Services, in.Project = slices.Clone(in.App.Services), maps.Clone(in.Project)
	for i := range in.App.Services {
		in.unpackArchives(&in.App.Services[i])
	}
	a := newApp(in)
	for _, s := range a.ordered {
		s.inferPorts()
	}
	a.claims()
	return a
}

// replicatesDatabase reports whether the service's pods are members of a replicated database.
func (s *service) replicatesDatabase() bool { return s.Engine != nil && s.Database != nil }

func roleSelector(readOnly bool) string {
	if readOnly {
		return ReaderLabel
	}
	return PrimaryLabel
}

// inferPorts gives a service without expose a cluster IP where a changing address would break clients: for a database, and for a
// service that a configuration file names with a port, because proxies resolve such names only once.
func (s *service) inferPorts() {
	if s.Database != nil {
		s.Expose = append(slices.Clip(s.Expose), map[bool]string{true: "5432", false: "3306"}[s.Database.Engine == holdfast.Postgres])
	}
	if len(s.Expose) > 0 {
		return
	}
	names := s.hostNames()
	for i, name := range names {
		names[i] = regexp.QuoteMeta(name)
	}
	withPort := regexp.MustCompile(`(?i)(?:^|[^\w.-])(?:` + strings.Join(names, "|") + `):(\d{2,5})\b`)
	if !slices.ContainsFunc(s.ordered, func(other *service) bool {
		return other != s && slices.ContainsFunc(other.fileTexts(), withPort.MatchString)
	}) {
		return
	}
	for _, other := range s.ordered {
		for _, found := range withPort.FindAllStringSubmatch(other.configuration(), -1) {
			s.Expose = append(s.Expose, found[1])
		}
	}
}

// checkPorts reports the published ports that Holdfast's load balancer cannot have.
func (s *service) checkPorts() {
	for _, p := range s.Ports {
		address, err := netip.ParseAddr(p.HostIP)
		switch {
		case err == nil && address.IsLoopback():
			s.report(Note, "ports", p.HostIP, "a port on a loopback address is not published: use holdfast port-forward")
		case err == nil && !address.IsUnspecified():
			s.report(Unsupported, "ports", p.HostIP, "the load balancer has one address: remove %s", p.HostIP)
		}
		for _, reserved := range reservedPorts {
			if p.Mode != "host" && p.Protocol == "tcp" && (p.Published == reserved || p.First <= reserved && reserved <= p.Last) {
				s.report(Invalid, "ports", fmt.Sprint(reserved), "Holdfast's pods use port %d themselves: publish another", reserved)
			}
		}
	}
}

// addBudget lets drains take one pod of the service at a time.
func (s *service) addBudget() {
	spec := policyv1.PodDisruptionBudgetSpec{Selector: s.selector(), UnhealthyPodEvictionPolicy: new(policyv1.AlwaysAllow)}
	switch {
	case WorkloadKind(s.Spec) == Deployment:
		spec.MaxUnavailable = new(intstr.FromInt32(1))
	case s.Mode == holdfast.Replicated && !s.completes && s.Replicas > 1: // a workload without a pod would not be counted
		spec.MinAvailable = new(intstr.FromInt(s.Replicas - 1))
	default:
		return
	}
	s.add(&policyv1.PodDisruptionBudget{TypeMeta: kind("policy/v1", "PodDisruptionBudget"), ObjectMeta: s.meta(s.name), Spec: spec})
}

func (s *service) engineWorkload() Object {
	kindName, name := s.instance.Workload()
	meta, template := s.workloadMeta(name), s.template()
	meta.Annotations[IdentityAnnotation], template.Annotations[IdentityAnnotation] = s.instance.Identity(), s.instance.Identity()
	selector := s.selector()
	selector.MatchLabels[WorkloadLabel], template.Labels[WorkloadLabel] = name, name
	for _, v := range s.pod.Volumes {
		if v.PersistentVolumeClaim != nil {
			template.Labels[claimLabel(v.PersistentVolumeClaim.ClaimName)] = "true"
		}
	}
	switch kindName {
	case Job:
		template.Spec.RestartPolicy = corev1.RestartPolicyNever
		return &batchv1.Job{TypeMeta: kind("batch/v1", Job), ObjectMeta: meta, Spec: batchv1.JobSpec{Template: template, BackoffLimit: new(int32(0))}}
	case StatefulSet:
		return &appsv1.StatefulSet{TypeMeta: kind("apps/v1", StatefulSet), ObjectMeta: meta, Spec: appsv1.StatefulSetSpec{
			Selector: selector, Template: template, PodManagementPolicy: appsv1.ParallelPodManagement,
			UpdateStrategy: appsv1.StatefulSetUpdateStrategy{Type: appsv1.OnDeleteStatefulSetStrategyType},
		}}
	}
	return &appsv1.Deployment{TypeMeta: kind("apps/v1", Deployment), ObjectMeta: meta, Spec: appsv1.DeploymentSpec{Selector: selector, Template: template}}
}

// claimOf returns the claim that the pod mounts for a named volume. With an engine, it also adds that claim.
func (s *service) claimOf(key string) string {
	v := s.App.Volumes[key]
	if s.Engine == nil || v.External {
		return s.claimName(key)
	}
	return s.addClaim(s.claimName(key), v)
}

func (s *service) addInheritedClaim(target string) {
	volume := s.instance.Replica.InheritedVolume(target)
	claim := s.addClaim(versioned(s.name, volume), holdfast.Volume{Name: volume})
	s.addVolume(uniqueLabel(target), corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim}})
}

// addClaim adds the claim of a volume on the replica's virtual node, and returns its name.
func (s *service) addClaim(name string, v holdfast.Volume) string {
	node := s.instance.Replica.Node
	if n := slices.Index(holdfast.VirtualNodes, node); n > 0 {
		name = fmt.Sprint(name, ".", n+1) // no other claim's name has a dot
	}
	meta := s.app.meta(name)
	meta.Annotations = map[string]string{AppAnnotation: s.App.Name, VolumeAnnotation: v.Name, NodeAnnotation: node}
	s.addShared(&corev1.PersistentVolumeClaim{
		TypeMeta: kind("v1", "PersistentVolumeClaim"), ObjectMeta: meta, Spec: s.forVolume(v).claimSpec(s.shared[v.Name]),
	})
	return name
}

func claimLabel(claim string) string { return "claim." + claim }

// podVariable holds the pod's UID.
const podVariable = "HOLDFAST_POD"

// DrainSeconds returns how long a stopping pod of spec may wait for the gateways. It is part of the pod's grace period.
func DrainSeconds(spec *holdfast.Spec) int64 {
	if !spec.Routed() || spec.Database != nil {
		return 0
	}
	return int64(seconds(max(spec.Process.StopGrace, cmp.Or(spec.Sessions, &holdfast.Sessions{}).HandOver)))
}

// drainLines wait until no gateway has a request in flight to the pod, whoever deleted it.
func (s *service) drainLines() []string {
	if s.Engine == nil || DrainSeconds(s.Spec) == 0 {
		return nil
	}
	url := fmt.Sprintf("http://%s%s$%s", netip.AddrPortFrom(s.Engine.Internal, HookPort), DrainedPath, podVariable)
	return []string{fmt.Sprintf(`$0 timeout %d $0 sh -c 'until $0 wget -Y off -qO /dev/null "%s"; do $0 sleep 1; done' $0`, DrainSeconds(s.Spec), url)}
}

// managePod adapts the pod to being run by the engine.
func (s *service) managePod() {
	_, tools := s.shell("")
	s.mountOnce(tools)
	*s.pod.TerminationGracePeriodSeconds += DrainSeconds(s.Spec)
	s.main.Env = append(s.main.Env, fieldVariable(podVariable, "metadata.uid"))
	s.addSecretVariables()
	s.manageProbes()
	s.preferNodeOfVolumes()
	if s.OneOff != nil && s.OneOff.Hold {
		s.main.Command, s.main.Args = Shell(`trap 'exit 0' TERM INT QUIT; $0 sleep 2147483647 & wait`), nil
	}
	if s.Database != nil {
		s.runManager()
	}
}

func fieldVariable(name, path string) corev1.EnvVar {
	return corev1.EnvVar{Name: name, ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: path}}}
}

func (s *service) addSecretVariables() {
	if len(s.instance.Secrets) == 0 {
		return
	}
	secret := &corev1.Secret{TypeMeta: kind("v1", "Secret"), ObjectMeta: s.meta(versioned(s.name+"-sessions", s.instance.Secrets)), Immutable: new(true), Data: map[string][]byte{}}
	for i, pair := range s.instance.Secrets {
		name, value, _ := strings.Cut(pair, "=")
		key := fmt.Sprint(i) // not every variable's name is a valid key
		secret.Data[key] = []byte(value)
		s.main.Env = append(slices.DeleteFunc(s.main.Env, func(v corev1.EnvVar) bool { return v.Name == name }), corev1.EnvVar{
			Name: name, ValueFrom: &corev1.EnvVarSource{SecretKeyRef: &corev1.SecretKeySelector{LocalObjectReference: corev1.LocalObjectReference{Name: secret.Name}, Key: key}},
		})
	}
	s.addShared(secret)
}

// manageProbes checks a starting container each second, and leaves it to the planner to give up on it. As on the native engine, a
// failing Compose health check does not take a stateful server out of service.
func (s *service) manageProbes() {
	c := &s.main
	if ports := s.routedPorts(); c.ReadinessProbe == nil && len(ports) > 0 && !s.completes {
		c.ReadinessProbe = probe(&holdfast.Probe{TCP: uint16(ports[0].number)})
	}
	if first := cmp.Or(c.StartupProbe, c.ReadinessProbe); first != nil {
		c.StartupProbe = &corev1.Probe{ProbeHandler: first.ProbeHandler, TimeoutSeconds: first.TimeoutSeconds, PeriodSeconds: 1, FailureThreshold: math.MaxInt32}
	}
	if s.Kind == holdfast.Stateful && c.LivenessProbe != nil && c.LivenessProbe.Exec != nil {
		c.LivenessProbe, c.ReadinessProbe.FailureThreshold = nil, math.MaxInt32
	}
}

// preferNodeOfVolumes keeps a pod with the others that mount its claims, also if the app did not share them when those started.
func (s *service) preferNodeOfVolumes() {
	replicated := slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return s.App.Volumes[m.Source].Replication != nil })
	for _, v := range s.pod.Volumes {
		if v.PersistentVolumeClaim == nil || s.SharedStorageClass != "" && !replicated {
			continue
		}
		affinity := cmp.Or(s.pod.Affinity.PodAffinity, &corev1.PodAffinity{})
		affinity.PreferredDuringSchedulingIgnoredDuringExecution = append(affinity.PreferredDuringSchedulingIgnoredDuringExecution, corev1.WeightedPodAffinityTerm{
			Weight: 100, PodAffinityTerm: corev1.PodAffinityTerm{
				TopologyKey: corev1.LabelHostname, LabelSelector: &metav1.LabelSelector{MatchLabels: map[string]string{claimLabel(v.PersistentVolumeClaim.ClaimName): "true"}},
			},
		})
		s.pod.Affinity.PodAffinity, s.pod.TopologySpreadConstraints = affinity, nil
	}
}

// managerDir is the directory of a database's claim that holds database.StatePath.
const managerDir = "holdfast"

// dataVolume returns the pod's volume with the database's data.
func (s *service) dataVolume() string {
	data, _ := s.DataMount()
	return "volume-" + uniqueLabel(data.Source)
}

// runManager makes the database's manager the main process. See package database.
func (s *service) runManager() {
	const program = "holdfast"
	s.addVolume(program, corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
	s.addInit(corev1.Container{
		Name: "copy-holdfast", Image: s.Engine.Image, ImagePullPolicy: corev1.PullIfNotPresent, Args: []string{PodCommand, CopyRole, "/out/" + program},
		SecurityContext: unprivileged(), VolumeMounts: []corev1.VolumeMount{{Name: program, MountPath: "/out"}},
	})
	config, _ := json.Marshal(s.instance.Manager) // it is plain data
	s.mount(program, holdfast.Mount{Target: database.ProgramPath, ReadOnly: true}, program)
	s.mountFiles(s.name+"-manager", database.ConfigPath, true, []File{{Mode: 0o444, Data: config}})
	s.mount(s.dataVolume(), holdfast.Mount{Target: database.StatePath}, managerDir)
	s.mountMemory(holdfast.Mount{Target: database.RunPath, SizeBytes: 16 << 20})
	s.main.Command, s.main.Args = []string{database.ProgramPath, database.ManagerCommand}, nil
	s.main.StartupProbe, s.main.ReadinessProbe, s.main.LivenessProbe = nil, nil, nil
	s.pod.ReadinessGates = []corev1.PodReadinessGate{{ConditionType: MemberReady}}
	if signal := s.image.Config.StopSignal; signal != "" && !slices.Contains([]string{"TERM", "INT"}, strings.TrimPrefix(signal, "SIG")) {
		s.report(Invalid, "image", "", "the database's manager stops on SIGTERM and SIGINT, but the image's STOPSIGNAL is %s", signal)
	}
}
