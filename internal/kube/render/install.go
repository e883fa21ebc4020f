package render

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"path"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Settings describes an installation of Holdfast on Kubernetes.
type Settings struct {
	Namespace string  `json:"namespace"`
	Options   Options `json:"options"` // for its apps; Namespace, Gateway and KubectlImage do not apply
	Image     string  `json:"image"`   // Holdfast's own
	// Registry is the REGISTRY/PATH to which built images are pushed. If it is "", the nodes pull them from the members through
	// a relay at their own 127.0.0.1:RelayPort.
	Registry   string            `json:"registry,omitempty"`
	RelayPort  uint16            `json:"relayPort,omitempty"`
	StateSize  resource.Quantity `json:"stateSize"`            // of each member's claim, for the state, sessions and images
	StateClass string            `json:"stateClass,omitempty"` // of that claim
	ACMEEmail  string            `json:"acmeEmail,omitempty"`

	// Internal is the cluster IP at which pods reach any member. Members has the cluster IP of each, which outlives its pod.
	Internal netip.Addr   `json:"internal"`
	Members  []netip.Addr `json:"members"`
}

// Name is the name of an installation's StatefulSet, load balancer, ConfigMap, service account and roles.
const Name = "holdfast"

// SettingsKey holds Settings as JSON: in the ConfigMap, and as a variable of Holdfast's containers.
const SettingsKey = "HOLDFAST_SETTINGS"

// PodCommand is the subcommand of the binary that runs in pods. Its first argument is one of the roles.
const (
	PodCommand = "kube-pod"

	MemberRole   = "member"   // state, API and control loop
	SessionsRole = "sessions" // the session store
	GatewayRole  = "gateway"
	RelayRole    = "relay"  // forwards a node's image pulls to the members
	CopyRole     = "copy"   // copies the binary to a path
	APIRole      = "api"    // connects standard input and output to the member's API
	EnrollRole   = "enroll" // prints whether the member has a cluster; with "-", reads an Enrollment first
)

// Enrollment tells a new member which cluster to join. The zero value creates one.
type Enrollment struct{ Join, Token string }

// Ports of a member's pod, besides the gateway's and those of package holdfast.
const (
	ClusterPort     = 7443
	ReplicationPort = 7446 // of the session store: ClusterPort plus cluster.SessionPortOffset
	HookPort        = 7381 // serves ReadyPath and DrainedPath
	RegistryPort    = 7382
)

var reservedPorts = []uint16{ClusterPort, ReplicationPort, HookPort, RegistryPort, holdfast.SessionPort, holdfast.OwnedPort}

// Paths at HookPort.
const (
	ReadyPath   = "/ready"
	DrainedPath = "/drained/" // followed by a pod's UID; responds once no gateway uses that pod
)

// Directories in a member's containers.
const (
	DataDir  = "/var/lib/holdfast"
	RunDir   = "/run/holdfast"
	LoginDir = "/etc/holdfast/login" // has the config.json of Options.PullSecret
)

// ServingLabel is "true" on a member's pod unless the others have declared it dead. Services select by it, because Kubernetes
// needs most of a minute to notice a dead node.
const ServingLabel = "holdfast.serving"

// MemberName returns the name of a member's pod, of its Service and of its node in Holdfast.
func MemberName(ordinal int) string { return fmt.Sprint(Name, "-", ordinal) }

// MemberLabels selects the members' pods.
func MemberLabels() map[string]string { return map[string]string{NameLabel: Name} }

// StateVolume is the name of a member's volume in its pod.
const StateVolume = "state"

const relayName = Name + "-relay"

// Selector is the label selector of all that the installation has created.
func (s *Settings) Selector() string { return OwnerLabel + "=" + s.Namespace }

func (s *Settings) meta(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: s.Namespace, Labels: map[string]string{OwnerLabel: s.Namespace}}
}

func (s *Settings) clusterMeta(name string) metav1.ObjectMeta {
	meta := s.meta(name)
	meta.Namespace = ""
	return meta
}

// peer selects the members in an app's network policy.
func (s *Settings) peer() networkingv1.NetworkPolicyPeer {
	return networkingv1.NetworkPolicyPeer{
		NamespaceSelector: &metav1.LabelSelector{MatchLabels: map[string]string{corev1.LabelMetadataName: s.Namespace}},
		PodSelector:       &metav1.LabelSelector{MatchLabels: MemberLabels()},
	}
}

// CheckNamespace returns ErrInvalid if an app must not have the namespace that its name gives.
func (s *Settings) CheckNamespace(app string) error {
	if namespace := Label(app); namespace == s.Namespace || strings.HasPrefix(namespace, "kube-") {
		return holdfast.Errorf(holdfast.ErrInvalid, "app %s would run in the namespace %s, which is reserved: choose another name with --app", app, namespace)
	}
	return nil
}

// NewNamespace returns a namespace that the installation creates, for itself or for an app.
func (s *Settings) NewNamespace(name string) *corev1.Namespace {
	ns := &corev1.Namespace{TypeMeta: kind("v1", "Namespace"), ObjectMeta: s.clusterMeta(name)}
	if name == s.Namespace && s.Registry == "" { // the relay has a host port
		ns.Labels["pod-security.kubernetes.io/enforce"] = "privileged"
	}
	return ns
}

func tcpPorts(numbers ...uint16) (ports []corev1.ServicePort) {
	for _, n := range numbers {
		ports = append(ports, servicePort(newPort(n, "tcp"), int32(n)))
	}
	return ports
}

func servingMembers() map[string]string {
	labels := MemberLabels()
	labels[ServingLabel] = "true"
	return labels
}

// Addresses returns the Services whose cluster IPs become Internal, and then each of Members. The members' state refers to those.
func (s *Settings) Addresses(members int) []*corev1.Service {
	all := []*corev1.Service{{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(Name + "-internal"), Spec: corev1.ServiceSpec{
		Selector: servingMembers(), Ports: tcpPorts(holdfast.SessionPort, holdfast.OwnedPort, HookPort, RegistryPort),
	}}}
	for i := range members {
		all = append(all, &corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(MemberName(i)), Spec: corev1.ServiceSpec{
			Selector: map[string]string{appsv1.StatefulSetPodNameLabel: MemberName(i)}, Ports: tcpPorts(ClusterPort, ReplicationPort), PublishNotReadyAddresses: true,
		}})
	}
	return all
}

// PublishedPorts returns the part of the load balancer that the engine applies: the apps' ports, in the given order.
func (s *Settings) PublishedPorts(ports []holdfast.Port) *corev1.Service {
	service := &corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(Name)}
	seen := map[port]bool{newPort(80, "tcp"): true, newPort(443, "tcp"): true}
	for _, reserved := range reservedPorts {
		seen[newPort(reserved, "tcp")] = true
	}
	for _, p := range public(ports) {
		if at := newPort(p.Published, p.Protocol); p.Mode != "host" && p.Published != 0 && !seen[at] {
			seen[at], service.Spec.Ports = true, append(service.Spec.Ports, servicePort(at, at.number))
		}
	}
	return service
}

// Stored returns the ConfigMap that holds s.
func (s *Settings) Stored() *corev1.ConfigMap {
	text, _ := json.Marshal(s) // it is plain data
	return &corev1.ConfigMap{TypeMeta: kind("v1", "ConfigMap"), ObjectMeta: s.meta(Name), Data: map[string]string{SettingsKey: string(text)}}
}

// Install returns the installation's objects, except for its namespace and its Addresses.
func (s *Settings) Install() []Object {
	selector := &metav1.LabelSelector{MatchLabels: MemberLabels()}
	objects := append(s.access(), s.Stored(), s.registryPolicy(),
		&corev1.Service{TypeMeta: kind("v1", "Service"), ObjectMeta: s.meta(Name), Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal, Selector: servingMembers(), Ports: tcpPorts(80, 443),
		}},
		&policyv1.PodDisruptionBudget{TypeMeta: kind("policy/v1", "PodDisruptionBudget"), ObjectMeta: s.meta(Name), Spec: policyv1.PodDisruptionBudgetSpec{
			Selector: selector, MaxUnavailable: new(intstr.FromInt32(1)), UnhealthyPodEvictionPolicy: new(policyv1.AlwaysAllow),
		}},
		&appsv1.StatefulSet{TypeMeta: kind("apps/v1", StatefulSet), ObjectMeta: s.meta(Name), Spec: appsv1.StatefulSetSpec{
			Replicas: new(int32(len(s.Members))), Selector: selector, Template: s.memberPod(), PodManagementPolicy: appsv1.ParallelPodManagement,
			MinReadySeconds: 5, // for the session store to catch up
			VolumeClaimTemplates: []corev1.PersistentVolumeClaim{{
				ObjectMeta: s.clusterMeta(StateVolume), Spec: Options{StorageClass: s.StateClass, VolumeSize: s.StateSize}.claimSpec(false),
			}},
		}})
	if s.Registry == "" {
		objects = append(objects, s.Relay(), &networkingv1.NetworkPolicy{ // a pod's own node is exempt
			TypeMeta: kind("networking.k8s.io/v1", "NetworkPolicy"), ObjectMeta: s.meta(relayName),
			Spec: networkingv1.NetworkPolicySpec{PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{NameLabel: relayName}}},
		})
	}
	return objects
}

var (
	rbacVersion = rbacv1.SchemeGroupVersion.String()
	readVerbs   = []string{"get", "list", "watch"}
	writeVerbs  = []string{"get", "list", "watch", "create", "patch", "delete"}
)

func rule(group string, verbs []string, resources ...string) rbacv1.PolicyRule {
	return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: verbs}
}

// clusterRole returns the name of a ClusterRole, which must differ between installations.
func (s *Settings) clusterRole(purpose string) string {
	return Name + ":" + s.Namespace + ":" + purpose
}

func (s *Settings) subjects() []rbacv1.Subject {
	return []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Name: Name, Namespace: s.Namespace}}
}

// access returns the members' account and roles. Outside the namespaces that Grant opens, they can only read nodes and storage
// classes, and change their own pods and load balancer.
func (s *Settings) access() []Object {
	balancer, pods := rule("", []string{"get", "patch"}, "services"), rule("", []string{"get", "patch"}, "pods")
	balancer.ResourceNames = []string{Name}
	for i := range s.Members {
		pods.ResourceNames = append(pods.ResourceNames, MemberName(i))
	}
	return []Object{
		&corev1.ServiceAccount{TypeMeta: kind("v1", "ServiceAccount"), ObjectMeta: s.meta(Name)},
		&rbacv1.Role{TypeMeta: kind(rbacVersion, "Role"), ObjectMeta: s.meta(Name), Rules: []rbacv1.PolicyRule{balancer, pods}},
		&rbacv1.RoleBinding{
			TypeMeta: kind(rbacVersion, "RoleBinding"), ObjectMeta: s.meta(Name), Subjects: s.subjects(),
			RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: Name},
		},
		&rbacv1.ClusterRole{TypeMeta: kind(rbacVersion, "ClusterRole"), ObjectMeta: s.clusterMeta(s.clusterRole("cluster")), Rules: []rbacv1.PolicyRule{
			rule("", readVerbs, "nodes"), rule("storage.k8s.io", readVerbs, "storageclasses"), rule("node.k8s.io", readVerbs, "runtimeclasses"),
		}},
		&rbacv1.ClusterRoleBinding{
			TypeMeta: kind(rbacVersion, "ClusterRoleBinding"), ObjectMeta: s.clusterMeta(s.clusterRole("cluster")), Subjects: s.subjects(),
			RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: s.clusterRole("cluster")},
		},
		&rbacv1.ClusterRole{TypeMeta: kind(rbacVersion, "ClusterRole"), ObjectMeta: s.clusterMeta(s.clusterRole("app")), Rules: []rbacv1.PolicyRule{
			rule("", writeVerbs, "pods", "services", "secrets", "configmaps", "persistentvolumeclaims"),
			rule("", []string{"get"}, "pods/log"), rule("", []string{"get", "create"}, "pods/exec", "pods/attach"), rule("", []string{"patch"}, "pods/status"),
			rule("apps", writeVerbs, "deployments", "statefulsets"), rule("batch", writeVerbs, "jobs"),
			rule("networking.k8s.io", writeVerbs, "networkpolicies"), rule("policy", writeVerbs, "poddisruptionbudgets"),
		}},
	}
}

// Grant returns the binding that lets the installation run an app in namespace.
func (s *Settings) Grant(namespace string) *rbacv1.RoleBinding {
	meta := s.meta(Name)
	meta.Namespace = namespace
	return &rbacv1.RoleBinding{
		TypeMeta: kind(rbacVersion, "RoleBinding"), ObjectMeta: meta, Subjects: s.subjects(),
		RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: s.clusterRole("app")},
	}
}

// PullSecret returns the copy of the installation's pull secret for an app's namespace.
func (s *Settings) PullSecret(namespace string, config []byte) *corev1.Secret {
	meta := s.meta(s.Options.PullSecret)
	meta.Namespace, meta.Labels[appLabel] = namespace, namespace
	return &corev1.Secret{TypeMeta: kind("v1", "Secret"), ObjectMeta: meta, Type: corev1.SecretTypeDockerConfigJson, Data: map[string][]byte{corev1.DockerConfigJsonKey: config}}
}

// registryPolicy admits only the relays to the members' registry, which has no authentication.
func (s *Settings) registryPolicy() Object {
	others := policyPorts(newPort(1, "tcp"), newPort(RegistryPort+1, "tcp"), newPort(1, "udp"))
	others[0].EndPort, others[1].EndPort, others[2].EndPort = new(int32(RegistryPort-1)), new(int32(65535)), new(int32(65535))
	return &networkingv1.NetworkPolicy{TypeMeta: kind("networking.k8s.io/v1", "NetworkPolicy"), ObjectMeta: s.meta(Name), Spec: networkingv1.NetworkPolicySpec{
		PodSelector: metav1.LabelSelector{MatchLabels: MemberLabels()},
		Ingress: []networkingv1.NetworkPolicyIngressRule{{Ports: others}, {
			From: []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{NameLabel: relayName}}}},
		}},
	}}
}

// container returns a container that runs the binary in a role.
func (s *Settings) container(role, cpu, memory string, mounts ...corev1.VolumeMount) corev1.Container {
	security := unprivileged()
	security.ReadOnlyRootFilesystem = new(true)
	return corev1.Container{
		Name: role, Image: s.Image, ImagePullPolicy: corev1.PullIfNotPresent, Args: []string{PodCommand, role}, SecurityContext: security, VolumeMounts: mounts,
		Env:       []corev1.EnvVar{{Name: SettingsKey, Value: escape(s.Stored().Data[SettingsKey])}},
		Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse(cpu), corev1.ResourceMemory: resource.MustParse(memory)}},
	}
}

func (s *Settings) podTemplate(labels map[string]string) corev1.PodTemplateSpec {
	labels[OwnerLabel] = s.Namespace
	template := corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: corev1.PodSpec{
		AutomountServiceAccountToken: new(false), EnableServiceLinks: new(false), NodeSelector: map[string]string{corev1.LabelOSStable: "linux"},
		SecurityContext: &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
	}}
	if s.Options.PullSecret != "" {
		template.Spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: s.Options.PullSecret}}
	}
	return template
}

// memberPod has the processes of a native node that run no containers. The kubelet stops the gateway first and the member last.
// The gateway, which parses untrusted input, sees only its own directories, and only the member has Kubernetes credentials.
func (s *Settings) memberPod() corev1.PodTemplateSpec {
	template := s.podTemplate(servingMembers())
	template.Annotations = map[string]string{"kubectl.kubernetes.io/default-container": MemberRole}
	pod := &template.Spec
	pod.ServiceAccountName, pod.TerminationGracePeriodSeconds = Name, new(int64(45))
	pod.SecurityContext.FSGroup, pod.SecurityContext.FSGroupChangePolicy = new(int64(nobody)), new(corev1.FSGroupChangeOnRootMismatch)
	pod.SecurityContext.Sysctls = []corev1.Sysctl{{Name: "net.ipv4.ip_unprivileged_port_start", Value: "0"}}
	pod.Affinity = &corev1.Affinity{PodAntiAffinity: &corev1.PodAntiAffinity{RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{{
		LabelSelector: &metav1.LabelSelector{MatchLabels: MemberLabels()}, TopologyKey: corev1.LabelHostname,
	}}}}
	pod.TopologySpreadConstraints = []corev1.TopologySpreadConstraint{{
		MaxSkew: 1, TopologyKey: corev1.LabelTopologyZone, WhenUnsatisfiable: corev1.ScheduleAnyway, LabelSelector: &metav1.LabelSelector{MatchLabels: MemberLabels()},
	}}
	empty := corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}
	pod.Volumes = []corev1.Volume{{Name: "run", VolumeSource: empty}, {Name: "gateway", VolumeSource: empty}, {Name: "tmp", VolumeSource: empty}, {Name: "token", VolumeSource: tokenVolume()}}
	state, run := corev1.VolumeMount{Name: StateVolume, MountPath: DataDir}, corev1.VolumeMount{Name: "run", MountPath: RunDir}
	gatewayData := corev1.VolumeMount{Name: StateVolume, MountPath: path.Join(DataDir, "gateway"), SubPath: "gateway", ReadOnly: true}
	gatewayRun := corev1.VolumeMount{Name: "gateway", MountPath: path.Join(RunDir, "gateway")}

	member := s.container(MemberRole, "200m", "256Mi", state, run, gatewayRun, corev1.VolumeMount{Name: "tmp", MountPath: "/tmp"},
		corev1.VolumeMount{Name: "token", MountPath: tokenPath, ReadOnly: true})
	member.Env = append(member.Env, corev1.EnvVar{Name: "DOCKER_CONFIG", Value: LoginDir})
	member.ReadinessProbe = probe(&holdfast.Probe{HTTP: &holdfast.HTTPProbe{Port: HookPort, Path: ReadyPath}})
	member.ReadinessProbe.PeriodSeconds, member.ReadinessProbe.TimeoutSeconds = 1, 3
	if secret := s.Options.PullSecret; secret != "" {
		pod.Volumes = append(pod.Volumes, corev1.Volume{Name: "login", VolumeSource: corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{
			SecretName: secret, Items: []corev1.KeyToPath{{Key: corev1.DockerConfigJsonKey, Path: "config.json"}},
		}}})
		member.VolumeMounts = append(member.VolumeMounts, corev1.VolumeMount{Name: "login", MountPath: LoginDir, ReadOnly: true})
	}
	sessions, gateway := s.container(SessionsRole, "100m", "64Mi", state, run), s.container(GatewayRole, "200m", "64Mi", gatewayData, gatewayRun)
	member.RestartPolicy, sessions.RestartPolicy = new(corev1.ContainerRestartPolicyAlways), new(corev1.ContainerRestartPolicyAlways)
	gateway.Lifecycle = &corev1.Lifecycle{PreStop: &corev1.LifecycleHandler{Sleep: &corev1.SleepAction{Seconds: endpointDelay}}}
	pod.InitContainers, pod.Containers = []corev1.Container{member, sessions}, []corev1.Container{gateway}
	return template
}

// Relay returns the DaemonSet through which nodes pull from the members. Container runtimes trust a loopback address without TLS.
func (s *Settings) Relay() Object {
	template, relay := s.podTemplate(map[string]string{NameLabel: relayName}), s.container(RelayRole, "10m", "32Mi")
	relay.Ports = []corev1.ContainerPort{{ContainerPort: RegistryPort, HostPort: int32(s.RelayPort), HostIP: "127.0.0.1", Protocol: corev1.ProtocolTCP}}
	template.Spec.Containers = []corev1.Container{relay}
	return &appsv1.DaemonSet{TypeMeta: kind("apps/v1", "DaemonSet"), ObjectMeta: s.meta(relayName), Spec: appsv1.DaemonSetSpec{
		Selector: &metav1.LabelSelector{MatchLabels: map[string]string{NameLabel: relayName}}, Template: template,
	}}
}
