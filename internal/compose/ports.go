package compose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) ports() {
	for i, p := range e.c.Ports {
		hint := cmp.Or(p.Published, fmt.Sprint(p.Target))
		if a := addr(p.HostIP); a.Is6() && !a.IsUnspecified() && p.Mode == "host" {
			e.note(e.at.at("ports", i), hint, "is not published: mode host supports only IPv4")
			continue
		}
		port, ok := e.port(at("ports", i), hint, p)
		if ok && !e.bothFamilies(port) {
			e.spec.Ports = append(e.spec.Ports, port)
		}
	}
	if len(e.spec.Ports) > 0 && e.spec.NetworkMode != "" {
		switch e.spec.NetworkMode {
		case "host":
			e.remark(at("ports"), "with network_mode host the container listens directly on the node: nothing is published")
		case "none":
			e.remark(at("ports"), "with network_mode none nothing is published")
		default:
			e.bad(at("ports"), "nothing can be published with network_mode %s", e.spec.NetworkMode)
		}
		e.spec.Ports = nil
	}
	slices.SortStableFunc(e.spec.Ports, func(a, b holdfast.Port) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Published, b.Published))
	})
}

// portRanges gives each replica its own port of a range. Other services get one port of it.
func (e *entry) portRanges() {
	for i := range e.spec.Ports {
		p := &e.spec.Ports[i]
		p.PerReplica = p.First < p.Last && e.spec.Mode == holdfast.Replicated && e.spec.Database == nil
	}
}

// bothFamilies merges p into an existing port that differs only in its overlapping host address, as
// 0.0.0.0:80:80 and [::]:80:80 do. It reports whether it did.
func (e *entry) bothFamilies(p holdfast.Port) bool {
	for i := range e.spec.Ports {
		other := &e.spec.Ports[i]
		same := p
		same.HostIP = other.HostIP
		if *other == same && p.Published != 0 && overlap(p.HostIP, other.HostIP) && p.HostIP != other.HostIP {
			other.HostIP = ""
			return true
		}
	}
	return false
}

func (e *entry) port(where []any, hint string, p types.ServicePortConfig) (holdfast.Port, bool) {
	out := holdfast.Port{
		Name: p.Name, HostIP: p.HostIP, Target: uint16(p.Target), Protocol: cmp.Or(p.Protocol, "tcp"),
		Mode: cmp.Or(p.Mode, "ingress"), AppProtocol: p.AppProtocol,
	}
	before := len(e.problems)
	if p.Target > 65535 {
		e.badItem(where, hint, "target %d is not a port: 1 to 65535", p.Target)
	}
	if addr(p.HostIP) == netip.IPv6Unspecified() {
		out.HostIP = ""
	}
	validate.Port(e.rules(where...).Item(hint), out)
	if err := publish(&out, p.Published); err != nil {
		e.badItem(where, hint, "published %q is not a port: 1 to 65535, or a range of them", p.Published)
	}
	return out, len(e.problems) == before
}

// publish parses p's published port or port range.
func publish(p *holdfast.Port, text string) error {
	if text == "" {
		return nil
	}
	from, to, isRange := strings.Cut(text, "-")
	first, err := strconv.ParseUint(from, 10, 16)
	if err != nil || !isRange {
		p.Published = uint16(first)
		return err
	}
	last, err := strconv.ParseUint(to, 10, 16)
	if first == 0 || last < first {
		return strconv.ErrRange
	}
	p.First, p.Last = uint16(first), uint16(last)
	return err
}

// onlyPort returns the service's TCP port, if the Compose file declares exactly one.
func (e *entry) onlyPort() (uint16, bool) {
	ports := map[uint16]bool{}
	for _, p := range e.spec.Ports {
		if p.Protocol == "tcp" {
			ports[p.Target] = true
		}
	}
	for _, text := range e.spec.Expose {
		number, proto, _ := strings.Cut(text, "/")
		if n, err := strconv.ParseUint(number, 10, 16); err == nil && proto != "udp" {
			ports[uint16(n)] = true
		} else if err != nil {
			return 0, false
		}
	}
	for port := range ports {
		return port, len(ports) == 1
	}
	return 0, false
}

// checkUnguardedPorts warns about published ports that bypass a route's access rules.
func (e *entry) checkUnguardedPorts() {
	for _, p := range e.spec.Ports {
		i := slices.IndexFunc(e.spec.Routes, func(r holdfast.Route) bool {
			return r.Port == p.Target && (r.Auth != nil || r.BasicAuth != nil || len(r.Allow)+len(r.Deny) > 0)
		})
		if i >= 0 && p.Protocol != "udp" && !addr(p.HostIP).IsLoopback() {
			e.remark(at("ports"), "publishing port %d bypasses the access rules of route %s: remove it from ports, or publish it on 127.0.0.1 only",
				p.Target, routeName(e.spec.Routes[i]))
		}
	}
}
