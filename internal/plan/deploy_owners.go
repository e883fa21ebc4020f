package plan

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// NamedAfter returns the app that a volume or network is named after ("<app>_<key>"), or "". Of the apps that are deployed, were
// deployed or are granted to a user, the longest name wins: shop_eu_data is named after shop_eu, not shop.
func NamedAfter(snap *store.Snapshot, name string) string {
	granted := map[string]bool{}
	for _, user := range snap.Principals.All("") {
		for _, app := range user.Apps {
			granted[app] = true
		}
	}
	for end := strings.LastIndexByte(name, '_'); end > 0; end = strings.LastIndexByte(name[:end], '_') {
		app := name[:end]
		_, deployed := snap.Apps.Get(app)
		if _, recorded := snap.Owners.Get(app + "_*"); deployed || recorded || granted[app] {
			return app
		}
	}
	return ""
}

// OwnerOf returns the app that a volume belongs to, or "": the first that declared it, else the one that it is named after.
func OwnerOf(snap *store.Snapshot, volume string) string {
	if o, ok := snap.Owners.Get(volume); ok {
		return o.App
	}
	return NamedAfter(snap, volume)
}

// claimVolumes returns the records that make the app the owner of its unowned volumes. It returns
// ErrConflict if a volume's default name belongs to another app, because the two would share data
// without either Compose file saying so.
func (dp *deployer) claimVolumes() ([]any, error) {
	var records []any
	app := dp.d.Name
	if _, ok := dp.snap.Owners.Get(app + "_*"); !ok && strings.Contains(app, "_") { // only such names are ambiguous
		records = append(records, &holdfast.VolumeOwner{Volume: app + "_*", App: app})
	}
	for _, key := range sortedKeys(dp.d.Volumes) {
		v := dp.d.Volumes[key]
		o, owned := dp.snap.Owners.Get(v.Name)
		switch {
		case v.External:
		case !owned:
			records = append(records, &holdfast.VolumeOwner{Volume: v.Name, App: app})
		case o.App != app && v.Name == app+"_"+key:
			return nil, holdfast.Errorf(holdfast.ErrConflict,
				"volume %s: %s belongs to app %s: give it another name, share it with external: true, or remove it (holdfast volume rm)", key, v.Name, o.App)
		}
	}
	return records, nil
}

// Disown returns the actions that delete the owner record of a removed volume. It returns none
// while an app declares the volume.
func Disown(snap *store.Snapshot, volume string) []Action {
	if strings.HasSuffix(volume, "*") { // not a volume name
		return nil
	}
	for _, app := range snap.Apps.All("") {
		for _, v := range app.Volumes {
			if v.Name == volume {
				return nil
			}
		}
	}
	return []Action{{Text: "delete the owner record of volume " + volume, Quiet: true, uses: true, deletes: []any{&holdfast.VolumeOwner{Volume: volume}}}}
}

// CheckShared returns ErrConflict if a route or a published port of an earlier release has since been taken by another service.
func CheckShared(snap *store.Snapshot, rel *holdfast.Release) error {
	d := &holdfast.Deployment{Name: rel.App, Services: []holdfast.Spec{rel.Spec}}
	_, err := publishedPorts(snap, d).resolve(rel.App, &rel.Spec, nil)
	return cmp.Or(err, checkRoutes(snap, d), checkRoutePorts(snap, rel.App, &rel.Spec))
}

// PortOf returns the port of a listen address, HOST:PORT or :PORT, or 0 if it has none.
func PortOf(address string) uint16 {
	_, port, _ := net.SplitHostPort(address)
	n, _ := strconv.ParseUint(port, 10, 16)
	return uint16(n)
}

// checkRoutePorts prevents one app from publishing a port on which gateways serve another app's
// routes, whichever is deployed first. It also protects the health port.
func checkRoutePorts(snap *store.Snapshot, app string, spec *holdfast.Spec) error {
	if len(spec.Ports)+len(spec.Routes) == 0 {
		return nil
	}
	if port := snap.Ingress().HealthPort; publishesTCP(spec, port) {
		return holdfast.Errorf(holdfast.ErrConflict, "port %d/tcp serves the nodes' health checks: publish another port", port)
	}
	listeners := map[routeListener]bool{}
	for _, n := range snap.Nodes.All("") {
		listeners[routeListener{n.HTTP, false}], listeners[routeListener{n.HTTPS, true}] = true, true
	}
	for _, s := range snap.Services.All("") {
		other, ok := snap.ReleaseOf(s)
		if !ok || s.App == app || s.Removing {
			continue
		}
		if port := contested(listeners, spec.Ports, other.Spec.Routes); port != 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "port %d/tcp serves the routes of app %s: use x-holdfast.route, or publish another port", port, s.App)
		}
		if port := contested(listeners, other.Spec.Ports, spec.Routes); port != 0 {
			return holdfast.Errorf(holdfast.ErrConflict, "its routes need port %d/tcp, which service %s of app %s publishes: "+
				"give that service a route instead, or serve routes elsewhere (holdfast agent --http, --https)", port, s.Name, s.App)
		}
	}
	return nil
}

// routeListener is an address at which a gateway serves routes.
type routeListener struct {
	address string
	tls     bool // only routes with TLS need it
}

// contested returns the first of ports that routes need, or 0.
func contested(listeners map[routeListener]bool, ports []holdfast.Port, routes []holdfast.Route) uint16 {
	for _, p := range ports {
		for l := range listeners {
			port := PortOf(l.address)
			if first, last := p.Span(); p.Protocol == "udp" || p.Published == 0 || port < first || port > last {
				continue
			}
			host, _, _ := net.SplitHostPort(l.address)
			a, b := net.ParseIP(host), net.ParseIP(p.HostIP)
			apart := a != nil && b != nil && !a.IsUnspecified() && !b.IsUnspecified() && !a.Equal(b)
			if !apart && slices.ContainsFunc(routes, func(r holdfast.Route) bool { return !l.tls || r.TLS != nil }) {
				return port
			}
		}
	}
	return 0
}
