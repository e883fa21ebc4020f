package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// nodeCommands are the commands that, with their subcommands, act on this machine as a node.
var nodeCommands = []string{"agent", "doctor", "gateway", "session-store", "storage", "trust", "vm", "node doctor", "node vm", "route trust"}

// checkOS returns ErrUnsupported if cmd cannot run on this operating system.
func checkOS(cli *command.CLI, cmd *cobra.Command) error {
	within := func(name string) bool { return strings.HasPrefix(cmd.CommandPath()+" ", "holdfast "+name+" ") }
	if !cli.OnLinux() && slices.ContainsFunc(nodeCommands, within) {
		return command.NeedsLinux(cmd.CommandPath())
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
func checkEngine(cli *command.CLI, cmd *cobra.Command) error {
	_, words, _ := strings.Cut(cmd.CommandPath(), " ")
	words = cmp.Or(cmd.Annotations[command.Shortcut], words)
	if instead := machineCommands[words]; instead != "" && cli.CurrentKubernetes() != nil {
		return holdfast.Errorf(holdfast.ErrUnsupported, "%s is not available on Kubernetes: %s", words, instead)
	}
	return nil
}
