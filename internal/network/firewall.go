package network

import (
	"fmt"
	"os/exec"
	"strings"

	"github.com/holdfast/holdfast/internal/network/ipam"
)

// passFirewalls allows replica traffic through the node's other firewalls.
func (n *Network) passFirewalls() error {
	if err := configureFirewalld(n.cfg.firewalld, n.cfg.Prefix); err != nil {
		n.cfg.Log.Warn("firewalld may block traffic from replicas", "err", err)
	}
	return allowInIptables(n.cfg.Prefix)
}

// allowInIptables allows replica traffic through an iptables firewall, as set up by Docker, ufw and
// some cloud images. Every table must accept a packet, so ours is not enough; our rules still
// filter each packet. It changes nothing if iptables is missing, or if a chain has only an ACCEPT
// policy.
func allowInIptables(prefix string) error {
	iptables, err := exec.LookPath("iptables")
	if err != nil {
		return nil
	}
	run := func(args ...string) (string, error) {
		out, err := exec.Command(iptables, append([]string{"-w", "5"}, args...)...).CombinedOutput()
		return string(out), err
	}
	for _, rule := range iptablesRules(prefix) {
		rules, err := run("-S", rule[0])
		if err != nil || rules == "-P "+rule[0]+" ACCEPT\n" {
			continue // no iptables in this kernel, or the chain accepts everything
		}
		if _, err := run(append([]string{"-C"}, rule...)...); err == nil {
			continue
		}
		if out, err := run(append([]string{"-I"}, rule...)...); err != nil {
			return fmt.Errorf("allow replica traffic in iptables: %w: %s", err, strings.TrimSpace(out))
		}
	}
	return nil
}

// iptablesRules returns the rules that allowInIptables adds. Each starts with its chain.
func iptablesRules(prefix string) [][]string {
	return [][]string{
		{"FORWARD", "-i", prefix + "+", "-j", "ACCEPT"},
		{"FORWARD", "-o", prefix + "+", "-j", "ACCEPT"},
		{"INPUT", "-i", prefix + "+", "-j", "ACCEPT"},                      // DNS, sessions and the node's own services
		{"INPUT", "-s", ipam.Nodes.String(), "-p", "icmp", "-j", "ACCEPT"}, // the path check
	}
}
