package network

import (
	"fmt"
	"os/exec"
	"strings"
)

// passFirewalls lets replicas' packets through what else judges them on this node.
func (n *Network) passFirewalls() error {
	if err := tellFirewalld(n.cfg.firewalld, n.cfg.Prefix); err != nil {
		n.cfg.Log.Warn("firewalld may refuse what replicas send", "err", err)
	}
	return letThrough(n.cfg.Prefix)
}

// letThrough lets replicas' packets through a node's iptables firewall, as Docker, ufw and the images of some clouds set
// one up: every table must accept a packet, ours alone cannot. Our own rules still judge each packet. Without iptables,
// or where its chain has nothing but an accepting policy, it changes nothing.
func letThrough(prefix string) error {
	iptables, err := exec.LookPath("iptables")
	if err != nil {
		return nil
	}
	run := func(args ...string) (string, error) {
		out, err := exec.Command(iptables, append([]string{"-w", "5"}, args...)...).CombinedOutput()
		return string(out), err
	}
	for _, rule := range throughRules(prefix) {
		rules, err := run("-S", rule[0])
		if err != nil || rules == "-P "+rule[0]+" ACCEPT\n" {
			continue // no such firewall in this kernel, or one that lets everything through
		}
		if _, err := run(append([]string{"-C"}, rule...)...); err == nil {
			continue
		}
		if out, err := run(append([]string{"-I"}, rule...)...); err != nil {
			return fmt.Errorf("let replicas through iptables: %w: %s", err, strings.TrimSpace(out))
		}
	}
	return nil
}

// throughRules are what letThrough adds, each begins with its chain.
func throughRules(prefix string) [][]string {
	return [][]string{
		{"FORWARD", "-i", prefix + "+", "-j", "ACCEPT"},
		{"FORWARD", "-o", prefix + "+", "-j", "ACCEPT"},
		{"INPUT", "-i", prefix + "+", "-j", "ACCEPT"}, // names, sessions, and what the node serves
	}
}
