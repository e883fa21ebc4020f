package bench

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// scratch returns a copy of d that runs on node and cannot change the original. Unless egress is set, its network is
// internal, because a service's environment may point to a production database.
func scratch(d holdfast.Deployment, name, node string, egress bool) (holdfast.Deployment, error) {
	out := holdfast.Deployment{Name: name, Networks: map[string]holdfast.Network{"default": {Name: name + "_default", Internal: !egress}}}
	for _, s := range d.Services {
		if why := unsupported(&s); why != "" {
			return out, holdfast.Errorf(holdfast.ErrUnsupported, "cannot run an isolated copy of service %s: it %s", s.Name, why)
		}
		out.Services = append(out.Services, scratchSpec(&s, node))
	}
	for _, f := range d.Files {
		if !strings.HasPrefix(f.Name, holdfast.GatewayFile) {
			f.App = name
			out.Files = append(out.Files, f)
		}
	}
	return out, nil
}

// unsupported says why s cannot be copied, or returns "".
func unsupported(s *holdfast.Spec) string {
	hooks := slices.Concat(s.Hooks.PreStart, s.Hooks.PostStart, s.Hooks.PreStop)
	switch sec := s.Security; {
	case s.Static != nil:
		return "is a static site"
	case s.Fleet != nil:
		return "is a fleet"
	case s.NetworkMode != "":
		return "has network_mode " + s.NetworkMode
	case sec.Privileged || slices.ContainsFunc(hooks, func(h holdfast.Hook) bool { return h.Privileged }):
		return "is privileged"
	case sec.PID == "host" || sec.IPC == "host" || len(sec.Devices)+len(sec.DeviceCgroupRule) > 0:
		return "uses the node's processes, IPC or devices"
	}
	for _, m := range s.Mounts {
		// A socket accepts connections through a read-only mount.
		static := strings.HasPrefix(m.Source, "/etc/") || strings.HasPrefix(m.Source, "/usr/")
		if m.Type == "bind" && (holdfast.IsSystemPath(m.Source) && !static || path.Ext(m.Source) == ".sock") {
			return "mounts " + m.Source
		}
	}
	return ""
}

// scratchSpec lists what a copy keeps, so that a new field of Spec is left out until someone decides that it is safe.
func scratchSpec(s *holdfast.Spec, node string) holdfast.Spec {
	update := holdfast.Update{Order: s.Update.Order, Parallelism: 1, FailureAction: "pause", Deadline: holdfast.Duration(stepTimeout)}
	out := holdfast.Spec{
		Name: s.Name, Kind: s.Kind, KindReason: s.KindReason, Mode: holdfast.Replicated, Replicas: 1, Isolation: s.Isolation,
		Image: s.Image, PullPolicy: s.PullPolicy, Process: s.Process, Security: s.Security, Resources: s.Resources, Files: s.Files,
		ExtraHosts: s.ExtraHosts, DNS: s.DNS, Hostname: s.Hostname, Domainname: s.Domainname, EndpointMode: s.EndpointMode,
		Health: scratchHealth(s, portOf(s)), Hooks: s.Hooks, DependsOn: s.DependsOn, Restart: s.Restart, Logging: s.Logging,
		Update: update, Rollback: update, Placement: holdfast.Placement{Constraints: []string{"node.id == " + node}},
	}
	if s.Mode == holdfast.Job {
		out.Mode, out.Replicas = s.Mode, s.Replicas
	}
	var aliases []string
	for _, n := range s.Networks {
		aliases = append(aliases, n.Aliases...)
	}
	if s.Database != nil { // the copy is a single server
		aliases = append(aliases, s.Name+holdfast.ReadOnlySuffix)
	}
	slices.Sort(aliases)
	out.Networks = []holdfast.Attachment{{Network: "default", Aliases: slices.Compact(aliases)}}
	for _, m := range s.Mounts {
		out.Mounts = append(out.Mounts, scratchMount(m, s.ImageVolumes))
	}
	if s.Sessions != nil && len(s.Sessions.Env) > 0 { // in the scratch app's own keyspace
		out.Sessions = &holdfast.Sessions{Mode: holdfast.SharedSessions, Env: s.Sessions.Env, InMemory: s.Sessions.InMemory}
	}
	return out
}

// scratchMount replaces data with an empty volume for each replica. A writable bind mount counts as data if the image declares a
// volume there. So does any at the usual places for sockets, through which the copy could reach the running app.
// Other bind mounts usually hold code or configuration, and become read-only.
func scratchMount(m holdfast.Mount, imageVolumes []string) holdfast.Mount {
	switch {
	case m.Type == "volume", m.Type == "bind" && (socketDir.MatchString(m.Target) || !m.ReadOnly && slices.Contains(imageVolumes, m.Target)):
		return holdfast.Mount{Type: "volume", Target: m.Target, NoCopy: m.NoCopy}
	case m.Type == "bind":
		return holdfast.Mount{Type: "bind", Source: m.Source, Target: m.Target, ReadOnly: true, Recursive: m.Recursive, Shared: true}
	}
	return m
}

var socketDir = regexp.MustCompile(`^(/tmp|(/var)?/run(/(postgresql|mysqld|redis|php))?)/?$`)

// scratchHealth returns the service's readiness probe, or one for port. It allows for a slow start, and has no liveness
// probe, which could fail under load.
func scratchHealth(s *holdfast.Spec, port uint16) holdfast.Health {
	const second = holdfast.Duration(time.Second)
	probe := holdfast.Probe{TCP: port, Interval: 10 * second, Timeout: second, Retries: 3, StartInterval: second / 100}
	if s.Health.Readiness != nil {
		probe = *s.Health.Readiness
	} else if port == 0 {
		return s.Health
	}
	probe.StartPeriod = holdfast.Duration(stepTimeout)
	return holdfast.Health{Readiness: &probe}
}

// portOf returns the TCP port on which s most likely serves, or 0.
func portOf(s *holdfast.Spec) uint16 {
	var ports []uint16
	for _, r := range s.Routes {
		ports = append(ports, r.Port)
	}
	for _, p := range s.Ports {
		if p.Protocol != "udp" {
			ports = append(ports, p.Target)
		}
	}
	for _, text := range s.Expose {
		if n, err := strconv.ParseUint(strings.TrimSuffix(text, "/tcp"), 10, 16); err == nil {
			ports = append(ports, uint16(n))
		}
	}
	if p := s.Health.Readiness; p != nil && p.HTTP != nil {
		ports = append(ports, p.HTTP.Port)
	} else if p != nil {
		ports = append(ports, p.TCP)
	}
	if s.Database != nil {
		ports = append(ports, enginePorts[s.Database.Engine])
	} else if s.Restart.Condition == "any" { // otherwise it may be a client, such as psql
		ports = append(ports, enginePorts[holdfast.EngineOf(path.Base(s.Image))])
	}
	return cmp.Or(ports...)
}

var enginePorts = map[holdfast.DatabaseEngine]uint16{holdfast.Postgres: 5432, holdfast.MariaDB: 3306, holdfast.MySQL: 3306}

// requestOf returns the host and path of a request that the first route of s would pass on.
func requestOf(s *holdfast.Spec) (host, path string) {
	if len(s.Routes) > 0 {
		r := s.Routes[0]
		if host = strings.Replace(r.Host, "*", "bench", 1); !r.Strip {
			path = r.PathPrefix
		}
	}
	return cmp.Or(host, "localhost"), cmp.Or(path, "/")
}
