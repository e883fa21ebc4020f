package render

import (
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkLimits reports the settings that have no translation at all.
func (s *service) checkLimits() {
	p, sec, r, sessions, export := s.Process, s.Security, s.Resources, s.Sessions, s.Engine == nil
	for _, c := range []struct {
		set          bool
		severity     Severity
		key, message string
	}{
		{export && s.Database != nil, Unsupported, "x-holdfast.database", "replication, failover and backups need Holdfast, so this is a single server: use a database operator or a managed database"},
		{
			export && sessions != nil && (sessions.Mode != holdfast.SharedSessions || sessions.InStore()), Unsupported, "x-holdfast.sessions",
			"the session store and session routing need Holdfast: for shared sessions, add a Redis or Valkey service and set store to its URL",
		},
		{export && s.Update.Canary != nil, Unsupported, "x-holdfast.canary", "a Deployment has no canary, so a new release goes to all clients"},
		{export && s.ProxyProtocol != "", Unsupported, "x-holdfast.proxy_protocol", "a Service sends no PROXY header: turn it on in your load balancer"},
		{export && s.ClientConnections > 0, Unsupported, "x-holdfast.client_connections", "a Service does not limit connections"},
		{s.Fleet != nil, Unsupported, "x-holdfast.fleet", "fleets need Holdfast's own nodes: on Kubernetes, use Agones"},
		{s.Drain != nil, Unsupported, "x-holdfast.drain", "a pod waits for its clients only within its grace period: use stop_grace_period"},
		{s.Fleet == nil && s.PortSlots() > 0 && validate.MultiReplica(s.Spec), Unsupported, "ports", "replicas cannot each have a port, so all share the first of the range: publish one port"},
		{strings.HasPrefix(s.NetworkMode, "service:"), Unsupported, "network_mode", "pods cannot share a network, so this one has no network access"},
		{!export && s.NetworkMode == "host", Unsupported, "network_mode", "the gateways cannot reach a pod in its node's network: publish ports with mode: host"},
		{!export && s.Mode == holdfast.Global, Unsupported, "deploy.mode", "the engine has no DaemonSets: use holdfast kube export for this service"},
		{!export && len(s.metrics()) > 0, Unsupported, "x-holdfast.scale", "the engine does not measure cpu or memory: scale on requests, latency or an external metric"},
		{slices.ContainsFunc(p.Env, holdfast.PerReplica), Unsupported, "environment", "Kubernetes does not expand .Task and .Node placeholders: derive the value from the host name"},
		{holdfast.PerReplica(s.Hostname), Unsupported, "hostname", "Kubernetes does not expand .Task and .Node placeholders: remove it"},
		{
			slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.PerSlot || holdfast.PerReplica(m.Source+m.Target) }), Invalid, "volumes",
			"on Kubernetes, mounts cannot differ between replicas: define a service for each",
		},
		{strings.Contains(s.configuration(), holdfast.DockerResolver), Note, "", "a pod has no DNS server at " + holdfast.DockerResolver + ": use the one in /etc/resolv.conf"},
		{len(sec.Devices) > 0, Unsupported, "devices", "devices need a device plugin in Kubernetes"},
		{len(sec.DeviceCgroupRule) > 0, Unsupported, "device_cgroup_rules", "devices need a device plugin in Kubernetes"},
		{sec.UnmaskPaths, Unsupported, "security_opt", "systempaths=unconfined needs a pod with a user namespace"},
		{sec.CgroupNS == "host", Unsupported, "cgroup", "a pod cannot choose its cgroup namespace"},
		{p.Umask != "", Unsupported, "umask", "a pod has no umask: set it in the entrypoint"},
		{sec.UTS == "host", Note, "uts", "a pod has the node's host name only with network_mode: host"},
		{len(sec.Ulimits) > 0, Note, "ulimits", "a pod has the limits of the node's container runtime"},
		{p.OOMScoreAdj != 0, Note, "oom_score_adj", "Kubernetes derives it from the memory request"},
		{r.OOMKillDisable, Note, "oom_kill_disable", "a pod cannot turn the OOM killer off"},
		{r.MemorySwapBytes != 0, Note, "memswap_limit", "the node decides whether pods may swap"},
		{r.CPUShares != 0, Note, "cpu_shares", "Kubernetes derives them from deploy.resources.reservations.cpus"},
		{r.CPUSet != "", Note, "cpuset", "a pod cannot choose its CPUs"},
		{r.BlkioWeight != 0 || len(r.BlkioRates) > 0, Note, "blkio_config", "a pod has no I/O limits"},
		{export && s.Isolation == holdfast.IsolationVM, Note, "x-holdfast.isolation", "its pods start only if the cluster has the RuntimeClass that --vm-runtime-class names"},
		{s.Placement.Binpack, Note, "x-holdfast.placement", "a pod cannot ask for bin packing: set the scheduler's scoring strategy to MostAllocated"},
		{s.Runtime != "", Note, "runtime", "a pod uses the node's default runtime"},
		{s.Domainname != "", Note, "domainname", "a pod's domain is that of its namespace"},
		{s.Logging.Driver == "none", Note, "logging", "Kubernetes keeps the output of all containers"},
		{
			slices.ContainsFunc(s.Networks, func(n holdfast.Attachment) bool { return n.IPv4.IsValid() }), Unsupported, "networks",
			"a pod has no fixed address: use the service's name",
		},
		{
			export && slices.ContainsFunc(s.DependsOn, func(d holdfast.Dependency) bool { return d.Restart }), Note, "depends_on",
			"Kubernetes does not restart a service when its dependency changes",
		},
	} {
		if c.set {
			s.report(c.severity, c.key, "", "%s", c.message)
		}
	}
	for _, n := range s.Networks {
		if network := s.App.Networks[n.Network]; network.External {
			s.report(Unsupported, "networks", n.Network, "network %s is external, but names and policies end at the namespace: connect the apps with a NetworkPolicy, and use NAME.NAMESPACE", n.Network)
		} else if network.Encrypted {
			s.report(Unsupported, "networks", n.Network, "network %s is encrypted: in Kubernetes that is a setting of the network plugin", n.Network)
		}
	}
}
