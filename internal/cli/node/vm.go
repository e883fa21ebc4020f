package node

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/agent/config"
	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// VMCommand returns the command `holdfast node vm`, with its subcommands.
func VMCommand(cli *command.CLI) *cobra.Command {
	opt := command.VMOptions{Progress: cli.Note}
	setup := &cobra.Command{
		Use: "setup", Short: "Prepare this machine to run services with isolation: vm", Args: command.Args(0, 0),
		Long: "Installs QEMU and virtiofsd, downloads the distribution's kernel for guests, and boots a trial\n" +
			"guest. The machine's own kernel does not change. Run it as root on each node that should run VMs,\n" +
			"and again to get a newer guest kernel.",
		Example: "  sudo holdfast node vm setup\n  sudo holdfast node vm setup --emulate",
		RunE:    func(cmd *cobra.Command, _ []string) error { return setUpVMs(cmd.Context(), cli, opt) },
	}
	setup.Flags().BoolVar(&opt.Emulate, "emulate", false, "use emulation if KVM does not work: slow, and not a security boundary")
	setup.Flags().StringArrayVar(&opt.Packages, "package", nil, "a .deb `FILE` to use instead of downloading; name a kernel and busybox-static")
	setup.Flags().StringVar(&opt.DataDir, "data", "", "the agent's data `DIR` (default: that of the running or installed agent)")
	return command.Group("vm", "Set up virtual machines on this node", setup)
}

func setUpVMs(ctx context.Context, cli *command.CLI, opt command.VMOptions) error {
	if err := cli.RequireLocal("node vm setup"); err != nil {
		return err
	}
	local := api.Dial(cli.SocketPath())
	defer local.Close()
	info, err := local.Info(ctx)
	if err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
		return err
	}
	installed, err := agentcmd.InstalledOptions(cli)
	if err != nil {
		return err
	}
	if opt.DataDir, err = filepath.Abs(cmp.Or(opt.DataDir, info.DataDir, installed.DataDir, config.DefaultDataDir)); err != nil {
		return err
	}
	accelerator, err := cli.SetUpVMs(ctx, opt)
	if err != nil {
		return err
	}
	if opt.DataDir == info.DataDir && !awaitAccelerator(ctx, local, info.Node, accelerator) {
		cli.Note("The agent has not reported the change to the cluster yet: check holdfast node ls.")
	}
	switch {
	case cli.JSON:
		return cli.PrintJSON(map[string]any{"accelerator": accelerator})
	case accelerator == holdfast.Emulation:
		cli.Printf("This node runs virtual machines under emulation, which is slow and not a security boundary.\n")
	default:
		cli.Printf("This node runs virtual machines with KVM. Any that are running keep their old kernel and accelerator until you restart them.\n")
	}
	return nil
}

// awaitAccelerator waits until the node's record shows the accelerator, so that an up that follows can place VMs there.
func awaitAccelerator(ctx context.Context, c *api.Client, node string, want holdfast.Accelerator) bool {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	for pause.For(ctx, 200*time.Millisecond) == nil {
		nodes, _ := c.Nodes(ctx) // try again
		for _, n := range nodes {
			if n.ID == node && n.VM == want {
				return true
			}
		}
	}
	return false
}
