package plan

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/network/ipam"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// networks returns the app's networks with their subnets.
func (dp *deployer) networks() (map[string]holdfast.Network, error) {
	others := otherNetworks(dp.snap, dp.d.Name)
	var used []netip.Prefix
	for _, n := range others {
		used = append(used, n.Subnet)
	}
	var ranges []netip.Prefix
	for _, node := range dp.snap.Nodes.All("") {
		ranges = append(ranges, node.Ranges...)
	}
	out := make(map[string]holdfast.Network, len(dp.d.Networks))
	open := make([]string, 0, len(dp.d.Networks))
	for _, key := range slices.Sorted(maps.Keys(dp.d.Networks)) {
		n, err := dp.network(key, others)
		if err != nil {
			return nil, fmt.Errorf("network %s: %w", key, err)
		}
		if err := checkEncryption(dp.snap, n); err != nil {
			return nil, fmt.Errorf("network %s: %w", key, err)
		}
		out[key] = n
		if n.External {
			continue
		}
		if !n.Subnet.IsValid() {
			open = append(open, key)
			continue
		}
		for _, u := range used {
			if u.Overlaps(n.Subnet) {
				return nil, holdfast.Errorf(holdfast.ErrConflict, "network %s: subnet %s overlaps %s of another network", key, n.Subnet, u)
			}
		}
		if err := dp.checkHostRoutes(n); err != nil && dp.old.Networks[key].Subnet != n.Subnet {
			return nil, fmt.Errorf("network %s: %w", key, err)
		}
		used = append(used, n.Subnet)
	}
	for _, key := range open {
		n := out[key]
		subnet, err := ipam.AllocateAvoiding(used, ranges)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "network %s: %w", key, err)
		}
		n.Subnet = subnet
		out[key], used = n, append(used, subnet)
	}
	return out, nil
}

// checkHostRoutes rejects a subnet that overlaps a node's host route, because the node would lose
// access to that destination. Docker's bridge counts even without containers, since its rules
// rewrite source addresses. Very wide routes, such as a VPN's to all private addresses, are
// ignored.
func (dp *deployer) checkHostRoutes(n holdfast.Network) error {
	if n.Subnet.Overlaps(ipam.Nodes) {
		return holdfast.Errorf(holdfast.ErrConflict, "subnet %s overlaps %s, which is reserved for nodes: choose another subnet", n.Subnet, ipam.Nodes)
	}
	for _, node := range dp.snap.Nodes.All("") {
		for _, to := range node.Ranges {
			if to.Bits() > ipam.Pool.Bits() && to.Overlaps(n.Subnet) {
				return holdfast.Errorf(holdfast.ErrConflict, "subnet %s overlaps the route of node %s to %s: choose another subnet, or remove the route; "+
					"if it belongs to the same network in Docker: docker network rm %s", n.Subnet, node.Name, to, n.Name)
			}
		}
	}
	return nil
}

// network resolves one network of the deployment. Its subnet stays unset if it still has to be
// allocated.
func (dp *deployer) network(key string, others map[string]holdfast.Network) (holdfast.Network, error) {
	n := dp.d.Networks[key]
	owner, taken := others[n.Name]
	if n.External {
		if !taken {
			return n, holdfast.Errorf(holdfast.ErrNotFound, "external network %s does not exist: create it with holdfast network create %s", n.Name, n.Name)
		}
		n.Subnet, n.Internal = owner.Subnet, owner.Internal
		return n, nil
	}
	if taken {
		return n, holdfast.Errorf(holdfast.ErrConflict, "the name %s is taken by another app's network", n.Name)
	}
	if was, ok := dp.old.Networks[key]; ok && !n.Subnet.IsValid() && was.Name == n.Name && !was.External {
		n.Subnet = was.Subnet
	}
	return n, nil
}

// otherNetworks returns the networks that apps other than app own, by name.
func otherNetworks(snap *store.Snapshot, app string) map[string]holdfast.Network {
	out := make(map[string]holdfast.Network)
	for _, a := range snap.Apps.All("") {
		for _, n := range a.Networks {
			if a.Name != app && !n.External {
				out[n.Name] = n
			}
		}
	}
	return out
}

// serviceAddresses returns the service's VIP on each of its networks, keeping existing ones that
// are still in the subnet.
func (dp *deployer) serviceAddresses(existing map[string]netip.Addr, spec *holdfast.Spec) (map[string]netip.Addr, error) {
	if spec.EndpointMode == "dnsrr" || spec.Mode == holdfast.Job || spec.NetworkMode != "" {
		return nil, nil
	}
	out := make(map[string]netip.Addr, len(spec.Networks))
	for _, at := range spec.Networks {
		subnet := dp.app.Networks[at.Network].Subnet
		if has := existing[at.Network]; has.IsValid() && subnet.Contains(has) {
			out[at.Network] = has
			continue
		}
		vip, err := ipam.AllocateVIP(subnet, dp.vips.taken)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "network %s: %w", at.Network, err)
		}
		dp.vips.take(vip, 1)
		out[at.Network] = vip
	}
	return out, nil
}

// volumes rejects a volume that already exists with different options, in this app or another.
func (dp *deployer) volumes() error {
	for _, a := range dp.snap.Apps.All("") {
		for _, was := range a.Volumes {
			for key, v := range dp.d.Volumes {
				if was.Name != v.Name || was.External || v.External {
					continue
				}
				if was.Driver != v.Driver || !maps.Equal(was.DriverOpts, v.DriverOpts) {
					return holdfast.Errorf(holdfast.ErrConflict,
						"volume %s: %s exists in app %s with other options; give it another name or remove it first", key, v.Name, a.Name)
				}
			}
		}
	}
	return nil
}

// sameMap reports whether a and b have the same JSON encoding.
func sameMap[T any](a, b map[string]T) bool {
	if len(a) == 0 && len(b) == 0 {
		return true
	}
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && string(x) == string(y)
}

// checkEncryption refuses an encrypted network while any two nodes exchange traffic in clear text. It would switch them to
// WireGuard, and cut all apps' traffic between them if a firewall blocks its port.
func checkEncryption(snap *store.Snapshot, n holdfast.Network) error {
	if !n.Encrypted || snap.NeedsEncryption() {
		return nil
	}
	var plain []string
	for id, node := range snap.Nodes.All("") {
		if node.Link.Mode != "wireguard" && !snap.Removed(id) {
			plain = append(plain, node.Name)
		}
	}
	if len(plain) > 1 { // a pair uses WireGuard if either node asks for it
		return holdfast.Errorf(holdfast.ErrConflict, "driver_opts asks for encryption, but traffic between nodes %s is not encrypted: "+
			"start their agents with --network wireguard, or remove the option", strings.Join(plain, ", "))
	}
	return nil
}
