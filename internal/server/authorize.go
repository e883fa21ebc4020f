package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// mayDeploy returns ErrForbidden if d would give the caller access to a node, or to what belongs to apps outside the caller's scope.
func mayDeploy(snap *store.Snapshot, c caller, d *holdfast.Deployment) error {
	if c.role == admin {
		return nil
	}
	for i := range d.Services {
		if err := c.mayRun(snap, d.Name, &d.Services[i]); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(d.Volumes)) {
		v := d.Volumes[key]
		if !c.seesVolume(snap, v.Name) {
			return foreign(c, "volume", key, v.Name)
		}
		if what := cmp.Or(adminSetting(v), adminVolume(snap, v.Name)); what != "" {
			return c.needsAdmin("deploy volume %s with %s", key, what)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(d.Networks)) {
		if err := c.mayUseNetwork(snap, d.Name, key, d.Networks[key]); err != nil {
			return err
		}
	}
	if what := adminSetting(d); what != "" {
		return c.needsAdmin("deploy with %s", what)
	}
	return nil
}

func (c caller) needsAdmin(format string, args ...any) error {
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not %s: it needs the role admin", c, fmt.Sprintf(format, args...))
}

func foreign(c caller, noun, key, name string) error {
	return holdfast.Errorf(holdfast.ErrForbidden, "%s may not use %s %s (%s): it does not belong to the caller's apps", c, noun, key, name)
}

// mayRun returns ErrForbidden unless the caller may make spec the release of a service of app, by a deployment or a rollback.
func (c caller) mayRun(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	if c.role == admin {
		return nil
	}
	if what := privilegedReason(snap, app, spec); what != "" {
		return c.needsAdmin("deploy service %s with %s, which gives access to the host", spec.Name, what)
	}
	if err := c.mayPublish(snap, app, spec); err != nil || !c.scoped() {
		return err
	}
	for _, ref := range spec.ImageRefs() {
		if err := c.mayUseImage(snap, *ref); err != nil {
			return err
		}
	}
	return cmp.Or(c.mayRoute(snap, app, spec), c.mayConnect(spec), c.mayResolve(snap, app, spec))
}

// privilegedReason names the setting that gives the replicas of spec access to their node, or returns "". The setting may
// belong to spec, to a volume, or to a service whose network and user namespaces spec shares.
func privilegedReason(snap *store.Snapshot, app string, spec *holdfast.Spec) string {
	if what := adminSetting(spec); what != "" {
		return what
	}
	if a, ok := snap.Apps.Get(app); ok {
		for _, m := range spec.Mounts {
			for _, key := range m.VolumeKeys(a.Volumes) {
				if what := adminVolume(snap, a.Volumes[key].Name); what != "" {
					return what + " on volume " + m.Source
				}
			}
		}
	}
	for _, other := range activeReleases(snap, app+"/") {
		if other.Service != spec.Name && sandboxOf(&other.Spec) == sandboxOf(spec) {
			if what := adminSetting(&other.Spec); what != "" {
				return fmt.Sprintf("the namespaces of service %s (%s)", other.Service, what)
			}
		}
	}
	return ""
}

// sandboxOf returns the service in whose network namespace spec runs.
func sandboxOf(spec *holdfast.Spec) string {
	if other, ok := strings.CutPrefix(spec.NetworkMode, "service:"); ok {
		return other
	}
	return spec.Name
}

// adminVolume returns the admin-only setting in any app's declaration of the volume.
func adminVolume(snap *store.Snapshot, name string) string {
	for _, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Name == name && adminSetting(v) != "" {
				return adminSetting(v)
			}
		}
	}
	return ""
}

// activeReleases returns the releases under a key prefix that are current, have a live replica, or that a failed
// rollout would return to.
func activeReleases(snap *store.Snapshot, prefix string) []*holdfast.Release {
	active := map[string]bool{}
	for _, s := range snap.Services.All(prefix) {
		active[store.ReleaseKey(s.App, s.Name, s.Release)], active[store.ReleaseKey(s.App, s.Name, s.Stable)] = true, true
	}
	for id, r := range snap.Replicas.All(strings.TrimSuffix(prefix, "/")) {
		if st, ok := snap.Statuses.Get(id); !ok || !st.State.Ended() {
			active[store.ReleaseKey(r.App, r.Service, r.Release)] = true
		}
	}
	var out []*holdfast.Release
	for key, r := range snap.Releases.All(prefix) {
		if active[key] {
			out = append(out, r)
		}
	}
	return out
}

// mayUseNetwork refuses other apps' networks, and a new subnet outside the cluster's pool: every node would route it to the app.
func (c caller) mayUseNetwork(snap *store.Snapshot, app, key string, n holdfast.Network) error {
	owner, subnet := plan.NamedAfter(snap, n.Name), netip.Prefix{}
	for _, a := range snap.Apps.All("") {
		for _, has := range a.Networks {
			if has.Name == n.Name && !has.External {
				owner, subnet = a.Name, has.Subnet
			}
		}
	}
	if !c.sees(owner) {
		return foreign(c, "network", key, n.Name)
	}
	if s := n.Subnet; s.IsValid() && s != subnet && (!ipam.Pool.Contains(s.Addr()) || s.Bits() < ipam.SubnetBits) {
		return c.needsAdmin("give network %s of app %s the subnet %s, which is outside %s or larger than a /%d", key, app, s, ipam.Pool, ipam.SubnetBits)
	}
	return nil
}

// firstUserPort is the lowest port that scoped users may publish. Lower ones are for the node's own servers.
const firstUserPort = 1024

// mayPublish refuses ports that the nodes need, unless the app publishes them already. The gateway would take such a port when
// the program that listens on it restarts.
func (c caller) mayPublish(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	own := activeReleases(snap, app+"/")
	reserved := reservedPorts(snap, c.scoped())
	for _, p := range spec.Ports {
		first, last := p.Span()
		same := func(has holdfast.Port) bool {
			from, to := has.Span()
			return has.Protocol == p.Protocol && has.HostIP == p.HostIP && from <= first && last <= to
		}
		if first == 0 || slices.ContainsFunc(own, func(r *holdfast.Release) bool { return slices.ContainsFunc(r.Spec.Ports, same) }) {
			continue
		}
		if c.scoped() && first < firstUserPort {
			return c.needsAdmin("publish port %d of service %s (use a route, or a port from %d up)", first, spec.Name, firstUserPort)
		}
		for _, n := range reserved {
			if first <= n && n <= last {
				return c.needsAdmin("publish port %d of service %s, on which nodes listen", n, spec.Name)
			}
		}
	}
	return nil
}

// reservedPorts returns the ports on which Holdfast itself listens on any node, with or without those of routes.
func reservedPorts(snap *store.Snapshot, routes bool) []uint16 {
	ports := []uint16{holdfast.SessionPort, holdfast.OwnedPort, network.DNSPort, network.VXLANPort, network.WireGuardPort, snap.Ingress().HealthPort}
	for _, n := range snap.Nodes.All("") {
		ports = append(ports, n.Port, n.Port+cluster.SessionPortOffset, plan.PortOf(n.Registry))
		if !n.Pod {
			ports = append(ports, n.Port+cluster.StoragePortOffset)
		}
		if routes {
			ports = append(ports, plan.PortOf(n.HTTP), plan.PortOf(n.HTTPS))
		}
	}
	return ports
}

// mayRoute refuses a route that could take requests from an app outside the caller's scope. It allows a route that the
// app already has, and any route on one of the app's hosts that other apps match only by wildcard or by naming no host.
func (c caller) mayRoute(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	hosts, names, others := map[string]bool{}, map[string]bool{}, map[string]string{}
	for _, rel := range activeReleases(snap, "") {
		for _, r := range rel.Spec.Routes {
			if rel.App == app {
				hosts[plan.RouteHost(r)], names[r.Name()] = true, true
			} else if !c.sees(rel.App) {
				others[plan.RouteHost(r)] = rel.App
			}
		}
	}
	for _, theirs := range slices.Sorted(maps.Keys(others)) {
		for _, r := range spec.Routes {
			host := plan.RouteHost(r)
			ownCert := r.TLS != nil && r.TLS.From == holdfast.CertFiles // it would be served for the other app, too
			if covers(host, theirs) && (!names[r.Name()] || ownCert) || covers(theirs, host) && !hosts[host] {
				return holdfast.Errorf(holdfast.ErrForbidden, "%s may not route host %q to service %s: app %s serves %q; an admin can deploy the route",
					c, cmp.Or(r.Host, "*"), spec.Name, others[theirs], cmp.Or(theirs, "*"))
			}
		}
	}
	return nil
}

// covers reports whether a route for pattern matches every request for host. "" is any host.
func covers(pattern, host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	return pattern == "" || pattern == host || pattern == "*."+parent
}

// mayConnect refuses cleartext URLs that the agent or the gateway would connect to. They connect from the node, which
// reaches its own loopback ports and the networks of all apps. With TLS the server must prove its name.
func (c caller) mayConnect(spec *holdfast.Spec) error {
	var err error
	need := func(key, address string, service bool) {
		u, bad := url.Parse(address)
		switch {
		case address == "":
		case bad == nil && slices.Contains([]string{"https", "rediss", "valkeys"}, u.Scheme) && !u.Query().Has("skip_verify"):
		case bad == nil && service && ownService(spec, u.Hostname()):
		default:
			err = holdfast.Errorf(holdfast.ErrForbidden, "%s may not deploy service %s with a URL without TLS in %s: nodes make that connection, and they can reach other apps", c, spec.Name, key)
		}
	}
	if spec.Sessions != nil {
		need("sessions.store", spec.Sessions.Store, false)
	}
	if s := spec.Scale; s != nil {
		const or = " (unless it names a service in depends_on)"
		need("scale.webhook"+or, s.Webhook, true)
		for _, signal := range s.Signals {
			need("scale.target.external"+or, signal.URL, true)
		}
	}
	for _, r := range spec.Routes {
		if r.Auth == nil {
			continue
		}
		if f := r.Auth.Forward; f != nil {
			need("auth.forward.url", f.URL, false)
		}
		if j := r.Auth.JWT; j != nil && j.Discover {
			need("auth.jwt.issuer", j.Issuer, false)
		}
		if j := r.Auth.JWT; j != nil && j.Service == "" {
			need("auth.jwt.jwks", j.URL, false)
		}
	}
	return err
}

// mayResolve refuses DNS servers that are not on the internet, unless the app has them already. The node forwards a replica's
// queries to them, and it reaches its own loopback ports and the networks of all apps.
func (c caller) mayResolve(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	for _, server := range spec.DNS.Servers {
		has := func(r *holdfast.Release) bool { return slices.Contains(r.Spec.DNS.Servers, server) }
		if addr, _ := netip.ParseAddr(server); !isPublic(snap, addr.Unmap()) && !slices.ContainsFunc(activeReleases(snap, app+"/"), has) {
			return c.needsAdmin("deploy service %s with DNS server %s, which is not a public address outside the cluster", spec.Name, server)
		}
	}
	return nil
}

// sharedAddresses is the range of carrier-grade NAT (RFC 6598), which VPNs use too.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

// isPublic reports whether addr is on the internet, and belongs to no node and no network of an app.
func isPublic(snap *store.Snapshot, addr netip.Addr) bool {
	for _, n := range snap.Nodes.All("") {
		if n.Address == addr {
			return false
		}
	}
	for _, a := range snap.Apps.All("") {
		for _, n := range a.Networks {
			if n.Subnet.Contains(addr) {
				return false
			}
		}
	}
	return addr.IsGlobalUnicast() && !addr.IsPrivate() && !sharedAddresses.Contains(addr)
}

// ownService reports whether the autoscaler resolves host as a service of spec's app: spec itself, or one that it requires.
func ownService(spec *holdfast.Spec, host string) bool {
	return net.ParseIP(host) == nil && host != "localhost" && (host == spec.Name ||
		slices.ContainsFunc(spec.DependsOn, func(d holdfast.Dependency) bool { return d.Service == host && !d.Optional }))
}

// mayMount refuses existing volumes that were created with driver options. It asks the nodes, as no app need declare such a volume.
func (s *Server) mayMount(ctx context.Context, c caller, volumes map[string]holdfast.Volume) error {
	if c.role == admin {
		return nil
	}
	for key, v := range volumes {
		if !v.External || !c.seesVolume(s.cfg.State.Snapshot(), v.Name) { // nodes refuse a non-external volume whose options differ
			continue
		}
		info, err := s.cfg.Volumes.Get(ctx, v.Name)
		if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
			return fmt.Errorf("inspect volume %s: %w", v.Name, err)
		}
		if info.HasDriverOpts {
			return c.needsAdmin("deploy volume %s with driver_opts", key)
		}
	}
	return nil
}

// mayRollBack applies the rules of a deployment to the release that a rollback returns to.
func mayRollBack(snap *store.Snapshot, c caller, actions []plan.Action) error {
	for _, a := range actions {
		if rel, ok := snap.Releases.Get(store.ReleaseKey(a.App, a.Service, a.Release)); ok {
			if err := cmp.Or(c.mayRun(snap, a.App, &rel.Spec), plan.CheckShared(snap, rel)); err != nil {
				return fmt.Errorf("roll back to release %d: %w", a.Release, err)
			}
		}
	}
	return nil
}
