package render

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/holdfast/holdfast/internal/plan/place"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// buildPod fills s.pod. Its init containers run in the order of these steps.
func (s *service) buildPod() {
	p := s.Process
	s.pod = corev1.PodSpec{
		AutomountServiceAccountToken: new(false),
		EnableServiceLinks:           new(false), // variables such as REDIS_PORT=tcp://… break many images
		SecurityContext:              &corev1.PodSecurityContext{},
		RuntimeClassName:             s.RuntimeClass(s.Spec),
	}
	if s.PullSecret != "" {
		s.pod.ImagePullSecrets = []corev1.LocalObjectReference{{Name: s.PullSecret}}
	}
	s.main = corev1.Container{
		Name: s.name, Image: s.image.Ref, ImagePullPolicy: s.pullPolicy(), WorkingDir: p.WorkingDir, Env: s.environment(), Stdin: p.Stdin, TTY: p.TTY,
		Ports: s.containerPorts(), Resources: s.resources(), SecurityContext: s.securityContext(),
	}
	switch {
	case p.Entrypoint != nil && len(p.Entrypoint) == 0:
		s.main.Command = escapeAll(p.Command)
	case p.Entrypoint == nil && p.Command != nil && len(p.Command) == 0:
		s.main.Command = escapeAll(s.image.Config.Entrypoint)
	default:
		s.main.Command, s.main.Args = escapeAll(p.Entrypoint), escapeAll(p.Command)
	}
	s.setNamespaces()
	s.setPlacement()
	s.setProbes()
	if s.Engine == nil { // the planner waits for them
		s.awaitDependencies()
	}
	s.setNameResolution()
	s.mountAll()
	s.setHooks()
	if s.Engine != nil {
		s.managePod()
	}
	s.pod.Containers = []corev1.Container{s.main}
}

// RuntimeClass returns the name of the RuntimeClass that the pods of spec need, or nil for the default runtime.
func (o Options) RuntimeClass(spec *holdfast.Spec) *string {
	if spec.Isolation != holdfast.IsolationVM {
		return nil
	}
	return new(cmp.Or(o.VMRuntimeClass, DefaultVMRuntimeClass))
}

func (s *service) pullPolicy() corev1.PullPolicy {
	switch {
	case s.PullPolicy == "missing", s.PullPolicy == "":
		return corev1.PullIfNotPresent
	case s.PullPolicy == "never":
		return corev1.PullNever
	}
	return corev1.PullAlways
}

func (s *service) environment() []corev1.EnvVar {
	env := slices.Clone(s.Process.Env)
	if sessions := s.Sessions; sessions != nil && sessions.Store != "" {
		for _, name := range sessions.Env {
			env = append(env, name+"="+sessions.Store)
		}
	}
	return envVars(env)
}

// envVars converts NAME=value pairs. The last one of a name wins.
func envVars(pairs []string) (vars []corev1.EnvVar) {
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		vars = append(slices.DeleteFunc(vars, func(v corev1.EnvVar) bool { return v.Name == name }), corev1.EnvVar{Name: name, Value: escape(value)})
	}
	return vars
}

func cores(n float64) resource.Quantity {
	return *resource.NewMilliQuantity(int64(math.Ceil(n*1000-1e-6)), resource.DecimalSI)
}

func bytesOf(n int64) resource.Quantity { return *resource.NewQuantity(n, resource.BinarySI) }

func (s *service) resources() corev1.ResourceRequirements {
	r := s.Resources
	if r.CPUs == 0 && r.CPUQuotaMicros > 0 {
		r.CPUs = float64(r.CPUQuotaMicros) / float64(cmp.Or(r.CPUPeriodMicros, 100_000))
	}
	out := corev1.ResourceRequirements{Limits: corev1.ResourceList{}, Requests: corev1.ResourceList{}}
	set := func(name corev1.ResourceName, limit, request resource.Quantity) {
		if !limit.IsZero() {
			out.Limits[name] = limit
		}
		if !limit.IsZero() || !request.IsZero() { // a missing request would default to the limit
			out.Requests[name] = request
		}
	}
	set(corev1.ResourceCPU, cores(r.CPUs), cores(r.ReservedCPUs))
	set(corev1.ResourceMemory, bytesOf(r.MemoryBytes), bytesOf(cmp.Or(r.ReservedMemBytes, r.MemoryLowBytes)))
	return out
}

func capabilities(names []string) (list []corev1.Capability) {
	for _, name := range names {
		list = append(list, corev1.Capability(strings.TrimPrefix(strings.ToUpper(name), "CAP_")))
	}
	return list
}

// securityContext returns the main container's, and fills in the pod's.
func (s *service) securityContext() *corev1.SecurityContext {
	sec, pod := s.Security, s.pod.SecurityContext
	c := &corev1.SecurityContext{Capabilities: &corev1.Capabilities{Add: capabilities(sec.CapAdd), Drop: capabilities(sec.CapDrop)}}
	c.RunAsUser, c.RunAsGroup = s.user("user", s.Process.User, s.image)
	for _, group := range s.Process.GroupAdd {
		if id := s.lookUp("group_add", group, s.image.Group); id != nil {
			pod.SupplementalGroups = append(pod.SupplementalGroups, *id)
		}
	}
	if sec.Privileged {
		c.Privileged = new(true)
	}
	if sec.ReadOnly {
		c.ReadOnlyRootFilesystem = new(true)
	}
	if sec.NoNewPrivileges && (sec.Privileged || slices.Contains(c.Capabilities.Add, "SYS_ADMIN")) {
		s.note("security_opt", "Kubernetes allows no-new-privileges only without privileged and SYS_ADMIN")
	} else if sec.NoNewPrivileges {
		c.AllowPrivilegeEscalation = new(false)
	}
	pod.SeccompProfile = &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}
	if sec.Seccomp == "unconfined" {
		pod.SeccompProfile.Type = corev1.SeccompProfileTypeUnconfined
	} else if sec.Seccomp != "" {
		s.unsupported("security_opt", "a seccomp profile must be installed on the nodes, so the runtime's default applies")
	}
	if sec.AppArmor == "unconfined" {
		c.AppArmorProfile = &corev1.AppArmorProfile{Type: corev1.AppArmorProfileTypeUnconfined}
	} else if sec.AppArmor != "" {
		c.AppArmorProfile = &corev1.AppArmorProfile{Type: corev1.AppArmorProfileTypeLocalhost, LocalhostProfile: &sec.AppArmor}
	}
	for _, name := range slices.Sorted(maps.Keys(sec.Sysctls)) {
		pod.Sysctls = append(pod.Sysctls, corev1.Sysctl{Name: name, Value: sec.Sysctls[name]})
		if !slices.Contains(safeSysctls, name) {
			s.report(Note, "sysctls", name, "the pod starts only on nodes whose kubelet has %s in allowedUnsafeSysctls", name)
		}
	}
	return c
}

// safeSysctls are those that every kubelet allows: https://kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster/
var safeSysctls = []string{
	"kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_local_reserved_ports", "net.ipv4.ip_unprivileged_port_start",
	"net.ipv4.ping_group_range", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_intvl", "net.ipv4.tcp_keepalive_probes",
	"net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_rmem", "net.ipv4.tcp_syncookies", "net.ipv4.tcp_wmem",
}

// AccountFiles are the paths of Image.Passwd and Image.Group in an image.
var AccountFiles = []string{"etc/passwd", "etc/group"}

// NamesUsers reports whether spec names a user or group that must be looked up in its images.
func NamesUsers(spec *holdfast.Spec) bool {
	names := append([]string{spec.Process.User}, spec.Process.GroupAdd...)
	for _, hook := range spec.Hooks.PreStart {
		names = append(names, hook.User)
	}
	return slices.ContainsFunc(names, func(name string) bool { return strings.Trim(strings.ReplaceAll(name, "root", ""), "0123456789:") != "" })
}

// user resolves USER[:GROUP] in an image. Without a group, the container runtime takes the user's.
func (s *service) user(key, user string, image Image) (uid, gid *int64) {
	name, group, _ := strings.Cut(user, ":")
	return s.lookUp(key, name, image.Passwd), s.lookUp(key, group, image.Group)
}

// lookUp returns the ID of a user or group in the format of /etc/passwd or /etc/group; nil for "".
func (s *service) lookUp(key, name string, database []byte) *int64 {
	if name == "" {
		return nil
	}
	number := name
	for line := range strings.Lines(string(database) + "\nroot::0") {
		if fields := strings.Split(strings.TrimSpace(line), ":"); len(fields) > 2 && fields[0] == name {
			number = fields[2]
			break
		}
	}
	id, err := strconv.ParseInt(number, 10, 32)
	if err != nil {
		s.addFinding(Finding{Invalid, s.Name, key, name, "Kubernetes needs a numeric ID, and " + name + " was not found in the image: write the number", true})
		return nil
	}
	return &id
}

func (s *service) setNamespaces() {
	s.pod.HostPID, s.pod.HostIPC = s.Security.PID == "host", s.Security.IPC == "host"
	if s.NetworkMode == "host" {
		s.pod.HostNetwork, s.pod.DNSPolicy = true, corev1.DNSClusterFirstWithHostNet
	}
	if (s.Process.Init || s.replicatesDatabase()) && !s.pod.HostPID { // the pause container becomes PID 1, and reaps orphans
		s.pod.ShareProcessNamespace = new(true)
	}
	switch {
	case s.Hostname == "", holdfast.PerReplica(s.Hostname):
	case s.Engine != nil && WorkloadKind(s.Spec) == StatefulSet, s.Engine == nil && s.Kind == holdfast.Stateful && s.Mode == holdfast.Replicated:
		s.note("hostname", "the host name of a StatefulSet's pod is the pod's name")
	case len(validation.IsDNS1123Label(s.Hostname)) > 0:
		s.unsupported("hostname", "a pod's host name has only lower-case letters, digits and dashes")
	default:
		s.pod.Hostname = s.Hostname
	}
}

var nodeLabels = map[string]string{
	"node.hostname": corev1.LabelHostname, "node.name": corev1.LabelHostname,
	"node.platform.os": corev1.LabelOSStable, "node.platform.arch": corev1.LabelArchStable,
}

func nodeLabel(attribute string) string {
	if label, ok := strings.CutPrefix(attribute, "node.labels."); ok {
		return label
	}
	return nodeLabels[attribute]
}

// holdsNode reports whether a second pod of the service cannot be scheduled next to the first.
func (s *service) holdsNode() bool {
	return s.NetworkMode == "host" || s.Placement.MaxPerNode == 1 || slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return p.Mode == "host" })
}

func (s *service) setPlacement() {
	affinity := &corev1.Affinity{}
	var required []corev1.NodeSelectorRequirement
	for _, constraint := range s.Placement.Constraints {
		key, value, equal, _ := place.SplitConstraint(constraint)
		label, operator := nodeLabel(key), corev1.NodeSelectorOpNotIn
		if equal {
			operator = corev1.NodeSelectorOpIn
		}
		if len(validation.IsQualifiedName(label))+len(validation.IsValidLabelValue(value)) > 0 {
			s.report(Unsupported, "deploy.placement.constraints", key, "Kubernetes cannot select nodes by %s: use a node label", constraint)
			continue
		}
		s.pinned = s.pinned || equal && label == corev1.LabelHostname
		required = append(required, corev1.NodeSelectorRequirement{Key: label, Operator: operator, Values: []string{value}})
	}
	if required != nil {
		affinity.NodeAffinity = &corev1.NodeAffinity{
			RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{MatchExpressions: required}}},
		}
	}
	onNodeWith := func(labels map[string]string) []corev1.PodAffinityTerm {
		return []corev1.PodAffinityTerm{{LabelSelector: &metav1.LabelSelector{MatchLabels: labels}, TopologyKey: corev1.LabelHostname}}
	}
	group := s.colocated[s.Name]
	if group != "" {
		affinity.PodAffinity = &corev1.PodAffinity{RequiredDuringSchedulingIgnoredDuringExecution: onNodeWith(map[string]string{colocationLabel: group})}
	}
	if _, most := s.replicas(); group != "" && most > 1 && s.holdsNode() {
		s.report(Invalid, "volumes", "", "its pods need a node each, and share a volume: name a ReadWriteMany class with --shared-storage-class")
	}
	if s.Placement.MaxPerNode == 1 || s.replicatesDatabase() {
		affinity.PodAntiAffinity = &corev1.PodAntiAffinity{RequiredDuringSchedulingIgnoredDuringExecution: onNodeWith(s.labels())}
	} else if s.Placement.MaxPerNode > 1 {
		s.note("deploy.placement.max_replicas_per_node", "Kubernetes can only enforce a limit of 1; it spreads the pods if it can")
	}
	s.pod.Affinity = affinity
	if _, most := s.replicas(); most < 2 && s.Engine == nil || group != "" {
		return
	}
	labels := slices.DeleteFunc(slices.Clone(s.Placement.Spread), func(over string) bool { return over == "node.id" || over == "node.hostname" })
	for _, over := range slices.Compact(append(labels, "node.hostname")) {
		s.pod.TopologySpreadConstraints = append(s.pod.TopologySpreadConstraints, corev1.TopologySpreadConstraint{
			MaxSkew: 1, TopologyKey: cmp.Or(nodeLabel(over), over), WhenUnsatisfiable: corev1.ScheduleAnyway, LabelSelector: s.selector(),
		})
	}
}
