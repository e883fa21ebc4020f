package render

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// health returns the service's probes, completed from its image's HEALTHCHECK, which Kubernetes ignores.
func (s *service) health() (readiness, liveness *holdfast.Probe) {
	own, image := s.Health, s.image.Health
	if own.Readiness == nil && own.Liveness == nil && !own.Disabled {
		return image.Readiness, image.Liveness
	}
	complete := func(p *holdfast.Probe) *holdfast.Probe {
		if p == nil || p.HTTP != nil || p.TCP != 0 || len(p.Exec) > 0 {
			return p
		}
		base := image.Readiness
		if base == nil {
			s.note("healthcheck", "it has no test, and no HEALTHCHECK of the image is known")
			return nil
		}
		return &holdfast.Probe{
			Exec: base.Exec, Interval: cmp.Or(p.Interval, base.Interval), Timeout: cmp.Or(p.Timeout, base.Timeout), Retries: cmp.Or(p.Retries, base.Retries),
			StartPeriod: cmp.Or(p.StartPeriod, base.StartPeriod), StartInterval: cmp.Or(p.StartInterval, base.StartInterval),
		}
	}
	return complete(cmp.Or(own.Readiness, own.Liveness)), complete(own.Liveness)
}

func probe(p *holdfast.Probe) *corev1.Probe {
	if p == nil {
		return nil
	}
	out := &corev1.Probe{PeriodSeconds: seconds(p.Interval), TimeoutSeconds: seconds(p.Timeout), FailureThreshold: int32(p.Retries)}
	switch {
	case p.HTTP != nil:
		out.HTTPGet = &corev1.HTTPGetAction{Path: p.HTTP.Path, Port: intstr.FromInt(int(p.HTTP.Port))}
		if p.HTTP.Host != "" {
			out.HTTPGet.HTTPHeaders = []corev1.HTTPHeader{{Name: "Host", Value: p.HTTP.Host}}
		}
	case p.TCP != 0:
		out.TCPSocket = &corev1.TCPSocketAction{Port: intstr.FromInt(int(p.TCP))}
	default:
		out.Exec = &corev1.ExecAction{Command: escapeAll(p.Exec)}
	}
	return out
}

func (s *service) setProbes() {
	if s.completes {
		return
	}
	readiness, liveness := s.health()
	s.main.ReadinessProbe, s.main.LivenessProbe = probe(readiness), probe(liveness)
	if port := onlyTCPPort(s.declaredPorts()); readiness == nil && port != 0 && s.takesClients() {
		s.main.ReadinessProbe = &corev1.Probe{ProbeHandler: probe(&holdfast.Probe{TCP: port}).ProbeHandler, PeriodSeconds: 2}
	}
	if liveness == nil {
		return
	}
	// A startup probe holds the others back, and kills the container if it does not pass in time.
	startup, patience := *liveness, liveness.StartPeriod+holdfast.Duration(liveness.Retries)*liveness.Interval
	if port := s.databasePort(); port != 0 && len(startup.Exec) > 0 {
		startup.Exec, startup.TCP = nil, port
	}
	startup.Interval = startup.StartInterval
	s.main.StartupProbe = probe(&startup)
	s.main.StartupProbe.PeriodSeconds = max(s.main.StartupProbe.PeriodSeconds, 1)
	s.main.StartupProbe.FailureThreshold = seconds(max(patience, s.Update.Deadline))/s.main.StartupProbe.PeriodSeconds + 1
	// As natively, a healthcheck only marks a stateful service as unready. A kill could interrupt its initialization.
	if s.Kind == holdfast.Stateful && reflect.DeepEqual(readiness, liveness) {
		s.main.StartupProbe.FailureThreshold, s.main.LivenessProbe = math.MaxInt32, nil
	}
}

var changesListener = regexp.MustCompile(`(?i)(\b|_|pg)port\b|\s-p ?\d|bind.(address|ip)|listen.addresses|skip.networking`)

// databasePort returns the port of a PostgreSQL, MySQL or MongoDB server with the default listener, or 0. Their entrypoints
// first run a temporary server that passes a health check, but does not listen there.
func (s *service) databasePort() uint16 {
	for _, number := range []uint16{5432, 3306, 27017} {
		if s.Kind == holdfast.Stateful && slices.Contains(s.knownPorts(), newPort(number, "tcp")) && !changesListener.MatchString(s.configuration()) {
			return number
		}
	}
	return 0
}

// nobody is the user of init containers that need no privileges.
const nobody = 65534

func unprivileged() *corev1.SecurityContext {
	return &corev1.SecurityContext{
		RunAsUser: new(int64(nobody)), RunAsNonRoot: new(true), AllowPrivilegeEscalation: new(false),
		Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
	}
}

// addInit adds an init container with the main container's resources, which quotas require and which cost nothing more.
func (s *service) addInit(c corev1.Container) {
	if c.Name == s.name {
		c.Name += "-init"
	}
	if c.Resources = s.main.Resources; s.Resources.MemoryBytes > 0 && s.Resources.MemoryBytes < initMemory {
		c.Resources = *c.Resources.DeepCopy()
		c.Resources.Limits[corev1.ResourceMemory] = bytesOf(initMemory)
	}
	s.pod.InitContainers = append(s.pod.InitContainers, c)
}

// initMemory is enough for kubectl.
const initMemory = 128 << 20

// waitsFor returns the dependencies that have something to wait for.
func (s *service) waitsFor() (others []*service) {
	for _, d := range s.DependsOn {
		other := s.services[d.Service]
		if other == nil || other.completes && d.Condition != "completed" {
			continue
		}
		if least, _ := other.replicas(); least > 0 || other.Mode != holdfast.Replicated {
			others = append(others, other)
		}
	}
	return others
}

// awaitDependencies adds an init container for each dependency. Only those get a token, which can read just these workloads.
func (s *service) awaitDependencies() {
	const token = "wait-token"
	kubectl := func(name string, env []corev1.EnvVar, args ...string) {
		s.addInit(corev1.Container{
			Name: name, Image: s.KubectlImage, Args: args, Env: env,
			SecurityContext: unprivileged(), VolumeMounts: []corev1.VolumeMount{{Name: token, MountPath: tokenPath, ReadOnly: true}},
		})
	}
	var rules []rbacv1.PolicyRule
	for _, other := range s.waitsFor() {
		resource, name, _ := strings.Cut(other.workload, "/")
		group, condition := "apps", "jsonpath={.status.readyReplicas}"
		if resource == "job" {
			group, condition = "batch", "condition=Complete"
		} else if resource == "daemonset" {
			condition = "jsonpath={.status.numberAvailable}"
		}
		rules = append(rules, rbacv1.PolicyRule{
			APIGroups: []string{group}, Resources: []string{resource + "s"}, ResourceNames: []string{name}, Verbs: []string{"get", "list", "watch"},
		})
		kubectl("wait-for-"+other.name, nil, "wait", other.workload, "--for="+condition, "--timeout=1h")
	}
	if rules == nil {
		return
	}
	name, rbac := s.name+"-wait", rbacv1.SchemeGroupVersion.String()
	s.add(&corev1.ServiceAccount{TypeMeta: kind("v1", "ServiceAccount"), ObjectMeta: s.meta(name)})
	role := &rbacv1.Role{TypeMeta: kind(rbac, "Role"), ObjectMeta: s.meta(name), Rules: rules}
	if s.add(role); s.completes && s.Mode != holdfast.Job {
		// A Job that was superseded while it waited must not run. The role can read only the newest, whose name addJobs adds.
		s.jobRole = role
		kubectl("check-newest", []corev1.EnvVar{fieldVariable("JOB", "metadata.labels['"+batchv1.JobNameLabel+"']")}, "get", "job/$(JOB)")
	}
	s.add(&rbacv1.RoleBinding{
		TypeMeta: kind(rbac, "RoleBinding"), ObjectMeta: s.meta(name),
		RoleRef:  rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: name},
		Subjects: []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: name}},
	})
	s.pod.ServiceAccountName = name
	s.addVolume(token, tokenVolume())
}

// tokenPath is where clients of the API server look for a pod's credentials.
const tokenPath = "/var/run/secrets/kubernetes.io/serviceaccount"

// tokenVolume holds a pod's credentials, for mounting them in only some of its containers.
func tokenVolume() corev1.VolumeSource {
	return corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{
		{ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token"}},
		{ConfigMap: &corev1.ConfigMapProjection{LocalObjectReference: corev1.LocalObjectReference{Name: "kube-root-ca.crt"}}},
		{DownwardAPI: &corev1.DownwardAPIProjection{Items: []corev1.DownwardAPIVolumeFile{
			{Path: "namespace", FieldRef: &corev1.ObjectFieldSelector{FieldPath: "metadata.namespace"}},
		}}},
	}}}
}

// toolsPath is where containers of the service's own image, which may have no shell, find BusyBox.
const toolsPath = "/.busybox"

// shell returns a command that runs script in any image, and the mount that it needs. The script calls applets as "$0 NAME".
func (s *service) shell(script string) ([]string, corev1.VolumeMount) {
	mount := corev1.VolumeMount{Name: "busybox", MountPath: toolsPath}
	if s.addVolume(mount.Name, corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}) {
		s.addInit(corev1.Container{
			Name: "copy-busybox", Image: s.BusyBoxImage, Command: []string{"cp", "/bin/busybox", toolsPath},
			SecurityContext: unprivileged(), VolumeMounts: []corev1.VolumeMount{mount},
		})
	}
	mount.ReadOnly = true
	return Shell(script), mount
}

// Shell returns a command that runs script in a container that has BusyBox mounted, as all of the engine's have. The script
// calls applets as "$0 NAME", and has args as "$@".
func Shell(script string, args ...string) []string {
	return append([]string{toolsPath + "/busybox", "sh", "-ec", script, toolsPath + "/busybox"}, args...)
}

var plainWord = regexp.MustCompile(`^[\w./:=@%+,-]+$`)

// shellWords quotes words for a shell.
func shellWords(words ...string) string {
	quoted := slices.Clone(words)
	for i, word := range words {
		if !plainWord.MatchString(word) {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

// endpointDelay is how many seconds a stopping pod keeps serving, until proxies have removed it.
const endpointDelay = 5

// stopDelay returns endpointDelay if clients may reach the pod through a Service, and 0 otherwise. Holdfast's gateways do not.
func (s *service) stopDelay() int64 {
	served := len(s.declaredPorts()) > 0
	if s.Engine != nil {
		served = s.isMentioned()
	}
	if !served || s.completes || s.Kind == holdfast.Stateful {
		return 0
	}
	return endpointDelay
}

func (s *service) setHooks() {
	for i, h := range s.Hooks.PreStart {
		s.addPreStart(i+1, h)
	}
	delay := s.stopDelay()
	s.pod.TerminationGracePeriodSeconds = new(int64(seconds(s.Process.StopGrace)) + delay)
	s.main.Lifecycle = &corev1.Lifecycle{PostStart: s.handler(s.hookLines("post_start", s.Hooks.PostStart))}
	drain, lines := s.drainLines(), append(s.hookLines("pre_stop", s.Hooks.PreStop), s.stopSignalLines()...)
	switch {
	case drain != nil || lines != nil:
		// A failed hook must not prevent the signal.
		s.main.Lifecycle.PreStop = s.handler(slices.Concat([]string{"set +e"}, drain, []string{fmt.Sprint("$0 sleep ", delay)}, lines))
	case delay > 0:
		s.main.Lifecycle.PreStop = &corev1.LifecycleHandler{Sleep: &corev1.SleepAction{Seconds: delay}}
	}
}

// stopSignalLines send a stop signal that is not the image's, which is the only one that Kubernetes sends.
func (s *service) stopSignalLines() []string {
	name := func(signal string) string { return strings.TrimPrefix(strings.ToUpper(signal), "SIG") }
	signal := name(s.Process.StopSignal)
	if s.replicatesDatabase() { // its manager stops the server, whichever signal it gets
		return nil
	}
	if signal == "" || signal == name(cmp.Or(s.image.Config.StopSignal, "TERM")) {
		return nil
	}
	if s.pod.ShareProcessNamespace != nil || s.pod.HostPID {
		s.unsupported("stop_signal", "with init or pid: host, the image's stop signal is sent: set STOPSIGNAL in the image")
		return nil
	}
	return []string{"kill -" + shellWords(signal) + " 1", fmt.Sprint("$0 sleep ", seconds(s.Process.StopGrace))}
}

func (s *service) hookLines(key string, hooks []holdfast.Hook) (lines []string) {
	for _, h := range hooks {
		if h.Privileged || h.User != "" && h.User != s.Process.User {
			s.report(Invalid, key, "", "a hook has the user and the privileges of its container: remove user and privileged")
		}
		line := "$0 env " + shellWords(slices.Concat(h.Env, h.Command)...)
		if h.WorkingDir != "" {
			line = "(cd " + shellWords(h.WorkingDir) + " && " + line + ")"
		}
		lines = append(lines, line)
	}
	return lines
}

func (s *service) handler(lines []string) *corev1.LifecycleHandler {
	if lines == nil {
		return nil
	}
	command, mount := s.shell(strings.Join(lines, "\n") + "\n")
	s.mountOnce(mount)
	return &corev1.LifecycleHandler{Exec: &corev1.ExecAction{Command: command}}
}

func (s *service) mountOnce(mount corev1.VolumeMount) {
	if !slices.ContainsFunc(s.main.VolumeMounts, func(m corev1.VolumeMount) bool { return m.Name == mount.Name }) {
		s.main.VolumeMounts = append(s.main.VolumeMounts, mount)
	}
}

// PreStartPrefix starts the names of the init containers that run pre_start hooks.
const PreStartPrefix = "pre-start-"

func (s *service) addPreStart(number int, h holdfast.Hook) {
	if !h.PerReplica {
		s.note("pre_start", "it is an init container, which runs before each pod instead of once per release")
	}
	image := s.imageOf(cmp.Or(h.Image, s.Image))
	c := corev1.Container{
		Name: fmt.Sprint(PreStartPrefix, number), Image: image.Ref, Command: escapeAll(h.Command), WorkingDir: cmp.Or(h.WorkingDir, s.main.WorkingDir),
		Env: envVars(slices.Concat(s.Process.Env, h.Env)), VolumeMounts: slices.Clone(s.main.VolumeMounts), SecurityContext: s.main.SecurityContext.DeepCopy(),
	}
	if h.User != "" {
		c.SecurityContext.RunAsUser, c.SecurityContext.RunAsGroup = s.user("pre_start", h.User, image)
	}
	if h.Privileged {
		c.SecurityContext.Privileged, c.SecurityContext.AllowPrivilegeEscalation = new(true), nil
	}
	s.addInit(c)
}
