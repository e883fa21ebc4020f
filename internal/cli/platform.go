package cli

import (
	"cmp"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// nodeCommands are the commands that, with their subcommands, act on this machine as a node.
var nodeCommands = []string{"agent", "doctor", "gateway", "session-store", "storage", "trust", "vm"}

func (a *app) goos() string { return cmp.Or(a.OS, runtime.GOOS) }

func (a *app) onLinux() bool { return a.goos() == "linux" }

// agentIsLocal reports whether commands go to an agent on this machine.
func (a *app) agentIsLocal() bool { return a.onLinux() && !a.isRemote() }

// noEndpoint reports whether commands have nowhere to go: this system cannot run an agent, and
// neither a context nor a socket, which SSH may forward, is selected.
func (a *app) noEndpoint() bool {
	return !a.onLinux() && !a.isRemote() && a.socketPath() == defaultSocket
}

// checkOS returns ErrUnsupported if cmd cannot run on this operating system.
func (a *app) checkOS(cmd *cobra.Command) error {
	words := strings.Fields(cmd.CommandPath())
	if !a.onLinux() && len(words) > 1 && slices.Contains(nodeCommands, words[1]) {
		return needsLinux(cmd.CommandPath())
	}
	return nil
}

// machineCommands manage machines. Each has its counterpart on Kubernetes.
var machineCommands = map[string]string{
	"node add": "add nodes to Kubernetes, and members with holdfast kube install --members", "cluster token": "add members with holdfast kube install --members",
	"node promote": "add members with holdfast kube install --members", "node demote": "members cannot be removed",
	"node rm":    "to replace a member, delete its claim and its pod, and run holdfast kube install",
	"node drain": "use kubectl drain", "node undrain": "use kubectl uncordon", "node label": "use kubectl label node",
	"cluster upgrade": "run holdfast kube install with the new binary", "cluster readdress": "the members have the addresses of their Services",
	"cluster backup": "back up the members' claims with the cluster's own tool",
}

// checkEngine refuses a command that manages machines if the selected cluster runs on Kubernetes.
func (a *app) checkEngine(cmd *cobra.Command) error {
	_, words, _ := strings.Cut(cmd.CommandPath(), " ")
	if instead := machineCommands[words]; instead != "" && a.currentKubernetes() != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "%s is not available on Kubernetes: %s", words, instead)
	}
	return nil
}

// needsLinux returns the error for something that only a node can do.
func needsLinux(what string) error {
	return holdfast.Errorf(holdfast.ErrUnsupported, "%s needs Linux; on this system holdfast is a client of a remote cluster\n"+
		"  set up a server:          holdfast node add user@host\n"+
		"  use an existing cluster:  holdfast context add, then holdfast context use", what)
}
