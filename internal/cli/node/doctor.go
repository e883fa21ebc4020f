package node

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// DoctorCommand returns the command `holdfast node doctor`.
func DoctorCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "doctor", Short: "Check this machine for problems and suggest fixes", Args: command.Args(0, 0),
		Long: "Checks the host requirements for containers and asks the agent, if one is running, for problems. It\n" +
			"changes nothing. Exits with a non-zero code when containers cannot run here, the node has no\n" +
			"quorum, or the members' disks are too full to write the cluster state.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.RequireLocal("node doctor"); err != nil {
				return err
			}
			local := api.Dial(cli.SocketPath())
			defer local.Close()
			info, err := local.Info(cmd.Context())
			running := err == nil
			if err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
				return err
			}
			opt, err := agentcmd.InstalledOptions(cli)
			if err != nil {
				return err
			}
			opt.DataDir = cmp.Or(info.DataDir, opt.DataDir)
			checks := cli.Examine(cmd.Context(), opt, running)
			if i := slices.IndexFunc(checks, func(c api.Check) bool { return c.What == api.ReplicationCheck && c.Advice != "" }); i >= 0 && running {
				volumes, _ := local.Volumes(cmd.Context()) // on an error, it stays a warning
				checks[i].Severe = slices.ContainsFunc(volumes, func(v api.VolumeInfo) bool { return v.Replication != nil })
			}
			checks = append(checks, agentChecks(cli, info, running)...)
			var cause error
			switch {
			case info.Stale != nil:
				cause = command.ErrNoQuorum
				checks = append(checks, api.Check{What: "quorum", Found: command.StaleText(*info.Stale), Advice: command.QuorumAdvice, Severe: true})
			case info.DisksFull:
				cause = command.ErrDisksFull
				checks = append(checks, api.Check{What: "cluster state", Found: api.DisksFullText, Advice: api.DisksFullAdvice, Severe: true})
			}
			if err := printChecks(cli, checks); cause == nil || !errors.Is(err, holdfast.ErrUnsupported) {
				return err
			}
			return cause
		},
	}
}

// agentChecks returns the checks derived from the running agent's info.
func agentChecks(cli *command.CLI, info api.Info, running bool) []api.Check {
	if !running {
		return []api.Check{{What: "agent", Found: "not running: holdfast up starts one"}}
	}
	c := api.Check{What: "agent", Found: "running, version " + info.Version}
	if info.Version != cli.Version {
		c.Advice = "this binary is version " + cli.Version + ": run holdfast cluster upgrade to install it"
	}
	all := []api.Check{c}
	for _, p := range info.Problems {
		what := "node"
		if p.App != "" {
			what = p.App + "/" + p.Service
		}
		all = append(all, api.Check{What: what, Found: p.What, Advice: p.Advice})
	}
	return all
}

// printChecks prints the checks. It returns an error if the machine cannot run containers.
func printChecks(cli *command.CLI, checks []api.Check) error {
	var severe []string
	t := output.NewTable("CHECK", "", "FOUND")
	out := cli.OutStyle()
	for _, c := range checks {
		state := out.Green("ok")
		switch {
		case c.Advice != "" && c.Severe:
			state = out.Red("broken")
			severe = append(severe, c.What)
		case c.Advice != "":
			state = out.Yellow("warning")
		}
		t.AddRow(c.What, state, c.Found)
		if c.Advice != "" {
			t.AddRow(" ", " ", "→ "+c.Advice)
		}
	}
	write := func() error { return t.Write(cli.Stdout) }
	if cli.JSON {
		write = func() error { return cli.PrintJSON(checks) }
	}
	if err := write(); err != nil {
		return err
	}
	if len(severe) > 0 {
		return holdfast.Errorf(holdfast.ErrUnsupported, "containers cannot run here until this is fixed: %s", strings.Join(severe, ", "))
	}
	return nil
}
