package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/skew"
	"github.com/holdfast/holdfast/internal/provision"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// preflight connects to all machines and checks everything that can be checked without installing.
// If there is no cluster yet and the first machine is a node, it saves a context for that node's cluster.
func (n *nodeAdd) preflight(ctx context.Context) error {
	if n.view.Stale != nil {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the cluster has no quorum, so no node can join: see holdfast cluster status")
	}
	if err := n.start(ctx); err != nil {
		return err
	}
	if err := n.inspect(); err != nil {
		return err
	}
	if first := n.machines[0]; n.view.ID == "" && first.isNode() {
		if err := n.findEndpoint(ctx, first); err != nil {
			return fmt.Errorf("%s: %w", first.destination, err)
		}
		if err := n.createContext(ctx, first); err != nil {
			return fmt.Errorf("%s: %w", first.destination, err)
		}
	}
	if err := n.checkIdentities(); err != nil {
		return err
	}
	n.Note("Checking the connections between the machines.")
	if err := n.onEach(n.listen); err != nil {
		return err
	}
	if err := n.onEach(n.dialPeers); err != nil {
		return err
	}
	if err := n.findEndpoints(ctx); err != nil {
		return err
	}
	for _, m := range n.machines {
		if n.view.ID != "" && !m.isNode() {
			if err := n.createToken(ctx, m); err != nil {
				return fmt.Errorf("%s: %w", m.destination, err)
			}
		}
	}
	n.checkOptionalPort(cluster.SessionPortOffset, "the session store's port is taken or blocked. Sessions will be slower, and fail while an agent is down.")
	n.checkOptionalPort(cluster.StoragePortOffset, "the storage port is taken or blocked. Volumes cannot be replicated.")
	return nil
}

// onEach calls f for all machines concurrently, and returns all errors.
func (n *nodeAdd) onEach(f func(*machine) error) error {
	errs := make([]error, len(n.machines))
	var running sync.WaitGroup
	for i, m := range n.machines {
		running.Go(func() {
			if err := f(m); err != nil {
				errs[i] = fmt.Errorf("%s: %w", m.destination, err)
			}
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// start connects to each machine and runs holdfast there.
func (n *nodeAdd) start(ctx context.Context) error {
	binaries := map[string]*provision.Binary{} // by architecture
	paths := n.binaries
	if self, err := os.Executable(); err == nil && len(paths) == 0 && n.OnLinux() {
		paths = []string{self}
	}
	for _, path := range paths {
		b, err := provision.OpenBinary(path)
		if err != nil {
			return fmt.Errorf("--binary: %w", err)
		}
		defer b.Close()
		if binaries[b.Arch] != nil {
			return command.Usagef("--binary %s: there is already a binary for %s", path, b.Arch)
		}
		binaries[b.Arch] = b
	}
	uploads := map[*machine]*provision.Binary{}
	for _, m := range n.machines { // one at a time, because ssh and sudo may prompt
		n.Note("%s: connecting", m.destination)
		var err error
		if m.host, err = provision.Connect(ctx, m.destination, n.ssh); err != nil {
			return fmt.Errorf("%s: %w", m.destination, err)
		}
		switch arch := m.host.Arch; {
		case m.host.Installed != "":
			n.Note("%s: using its own %s", m.destination, m.host.Installed)
		case binaries[arch] == nil:
			return holdfast.Errorf(holdfast.ErrUnsupported, "%[1]s: the machine needs a binary for linux/%[2]s: give one with --binary FILE "+
				"(GOOS=linux GOARCH=%[2]s make build BIN=FILE builds it), or install the .deb there", m.destination, arch)
		default:
			uploads[m] = binaries[arch]
		}
	}
	for _, m := range n.machines {
		if b := uploads[m]; b != nil {
			n.Note("%s: uploading holdfast (%s)", m.destination, output.Size(b.Size))
		}
	}
	return n.onEach(func(m *machine) error { return m.host.Start(uploads[m]) })
}

// inspect gets the facts of all machines and reports their preflight checks.
func (n *nodeAdd) inspect() error {
	join := n.view.Address
	inspect := func(m *machine) (err error) {
		m.facts, err = m.host.Inspect(n.setup(m, join))
		return err
	}
	if err := n.onEach(inspect); err != nil {
		return err
	}
	if n.view.ID == "" {
		// A machine with several addresses advertises the one that faces the node it joins.
		first := n.machines[0]
		join = first.facts.Address
		err := n.onEach(func(m *machine) error {
			if m == first {
				return nil
			}
			return inspect(m)
		})
		if err != nil {
			return err
		}
		if !first.isNode() && n.role == string(holdfast.RoleWorker) {
			return command.Usagef("--role worker: the first node of a cluster is a member; add %s without --role first", first.destination)
		}
	}
	var failed []error
	for _, m := range n.machines {
		for _, c := range m.facts.Checks {
			if c.Severe {
				failed = append(failed, holdfast.Errorf(holdfast.ErrUnsupported, "%s: %s: %s; %s", m.destination, c.What, c.Found, c.Advice))
			} else {
				n.Note("%s: %s %s: %s; %s", m.destination, n.ErrStyle().Yellow("warning:"), c.What, c.Found, c.Advice)
			}
		}
	}
	return errors.Join(failed...)
}

// checkIdentities checks that all machines fit into one cluster: by membership, name, address and
// version.
func (n *nodeAdd) checkIdentities() error {
	nodes := slices.Clone(n.view.Nodes)
	addresses := map[string]*machine{}
	for _, m := range n.machines {
		if other := addresses[m.facts.Address]; other != nil {
			return holdfast.Errorf(holdfast.ErrConflict, "%s and %s both have the address %s: if they are different machines, add them one at a time with `-- --advertise IP`",
				other.destination, m.destination, m.facts.Address)
		}
		addresses[m.facts.Address] = m
		switch {
		case !m.isNode():
			if free := freeName(m.facts.Name, nodes); m.name == "" && free != m.facts.Name {
				n.Note("%s: another node is named %s, so this one will be %s", m.destination, m.facts.Name, free)
				m.name, m.facts.Name = free, free
			}
			if err := checkNewNode(m, nodes); err != nil {
				return fmt.Errorf("%s: %w", m.destination, err)
			}
		case n.view.ID == "":
			return holdfast.Errorf(holdfast.ErrConflict, "%s is already a node: to add the other machines to its cluster, name it first", m.destination)
		case m.facts.Cluster != n.view.ID:
			return holdfast.Errorf(holdfast.ErrConflict, "%s is a node of another cluster (%s): to delete its apps and data, run `holdfast agent uninstall --purge` there",
				m.destination, m.facts.Cluster)
		case len(n.flags) > 0 || n.role != "" || m.name != "" && m.name != m.facts.Name:
			n.Note("%s: already node %s; its name, role and agent flags are not changed", m.destination, m.facts.Name)
		default:
			n.Note("%s: already node %s", m.destination, m.facts.Name)
		}
		nodes = append(nodes, api.NodeView{Node: holdfast.Node{Name: m.facts.Name, Version: m.facts.Version}})
	}
	return nil
}

// freeName returns name, with a number appended if a node has it. Machines made from one image often
// share a host name.
func freeName(name string, nodes []api.NodeView) string {
	free := name
	for i := 2; slices.ContainsFunc(nodes, func(n api.NodeView) bool { return n.Name == free }); i++ {
		free = fmt.Sprintf("%.58s-%d", name, i)
	}
	return free
}

// checkNewNode checks m's name and version against the other nodes.
func checkNewNode(m *machine, nodes []api.NodeView) error {
	for _, other := range nodes {
		if other.Name == m.facts.Name {
			return holdfast.Errorf(holdfast.ErrConflict, "another node is named %s: choose a different name, as in web1=%s", other.Name, m.destination)
		}
		if err := skew.Check(m.facts.Version, other.Version); err != nil && !other.Status.Dead() {
			return err
		}
	}
	return nil
}

// listen opens the cluster port on a new machine, so that the others can test their connections.
func (n *nodeAdd) listen(m *machine) (err error) {
	if m.isNode() {
		return nil
	}
	if m.greeting, err = m.host.Listen(m.facts.Listen); err != nil {
		return fmt.Errorf("the cluster port is not available: %w; free it, or choose another with `-- --listen :PORT`", err)
	}
	return nil
}

// peersOf returns the names of the other machines and of the cluster's live members that m must connect to, by their cluster ports.
func (n *nodeAdd) peersOf(m *machine) map[provision.Target]string {
	peers := map[provision.Target]string{}
	for _, other := range n.machines {
		if other != m && (!m.isNode() || !other.isNode()) {
			peers[provision.Target{Address: other.facts.Address, Greeting: other.greeting}] = other.facts.Name
		}
	}
	for _, node := range n.view.Nodes {
		if alive := node.Status.Liveness == "" || node.Status.Liveness == holdfast.Alive; alive && !m.isNode() && node.Status.Role != holdfast.RoleWorker {
			peers[provision.Target{Address: net.JoinHostPort(node.Address.String(), fmt.Sprint(node.Port))}] = node.Name
		}
	}
	return peers
}

// dialPeers checks that m can connect to its peers.
func (n *nodeAdd) dialPeers(m *machine) error {
	for peer, name := range n.peersOf(m) {
		if err := m.host.Dial(peer); err != nil {
			_, port, _ := net.SplitHostPort(peer.Address)
			return holdfast.Errorf(holdfast.ErrUnavailable, "cannot connect to %s: %v; allow TCP port %s between the machines in their firewalls, "+
				"or add %s with `-- --advertise IP` if that address is wrong", name, err, port, name)
		}
	}
	return nil
}

// checkOptionalPort prints warning if the port at offset from a cluster port is taken or blocked. That is no error, because a cluster
// works without it. It replaces the machines' listeners, so it comes last.
func (n *nodeAdd) checkOptionalPort(offset int, warning string) {
	warnings := []error{n.onEach(func(m *machine) (err error) {
		if m.isNode() {
			return nil
		}
		if m.greeting, err = m.host.Listen(offsetAddress(m.facts.Listen, offset)); err != nil {
			m.greeting = ""
		}
		return err
	}), n.onEach(func(m *machine) error {
		for peer, name := range n.peersOf(m) {
			peer.Address = offsetAddress(peer.Address, offset)
			// A node listens only while a service needs it, so its refusal shows that the port is open.
			if err := m.host.Dial(peer); err != nil && (peer.Greeting != "" || !strings.Contains(err.Error(), "connection refused")) {
				return fmt.Errorf("cannot connect to %s: %w", name, err)
			}
		}
		return nil
	})}
	if err := errors.Join(warnings...); err != nil {
		n.Note("%s %s Allow the port between the machines in their firewalls.\n%v", n.ErrStyle().Yellow("warning:"), warning, err)
	}
}

// offsetAddress returns address with offset added to its port.
func offsetAddress(address string, offset int) string {
	host, port, _ := net.SplitHostPort(address) // the agent's flags were validated
	number, _ := strconv.Atoi(port)
	return net.JoinHostPort(host, strconv.Itoa(number+offset))
}

// findEndpoints finds the endpoint of each machine. Only the first node of a new cluster must have one.
func (n *nodeAdd) findEndpoints(ctx context.Context) error {
	if n.contextName == "" {
		return nil
	}
	err := n.onEach(func(m *machine) error {
		if err := n.findEndpoint(ctx, m); err != nil && m == n.machines[0] && n.view.ID == "" {
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, m := range n.machines {
		if m.endpoint == "" {
			n.Note("%s: %s this computer cannot connect to its cluster port, so your commands need another node to be up", m.destination, n.ErrStyle().Yellow("warning:"))
		}
	}
	return nil
}

// findEndpoint finds the address at which this computer reaches m's cluster port. That is the host
// that ssh connects to, which differs from the advertised address behind NAT, or the advertised one.
func (n *nodeAdd) findEndpoint(ctx context.Context, m *machine) error {
	host, err := provision.Hostname(ctx, m.destination, n.ssh)
	if err != nil {
		return err
	}
	_, port, _ := net.SplitHostPort(m.facts.Address)
	addresses := slices.Compact([]string{net.JoinHostPort(host, port), m.facts.Address})
	for _, address := range addresses {
		if err = (provision.Target{Address: address, Greeting: m.greeting}).Dial(ctx); err == nil {
			m.endpoint = address
			return nil
		}
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "this computer cannot connect to %s: %v; allow TCP port %s from here in the machine's firewall",
		strings.Join(addresses, " or "), err, port)
}
