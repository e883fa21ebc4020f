package cli

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) doctorCommand() *cobra.Command {
	return &cobra.Command{
		Use: "doctor", Short: "Check this machine for problems and suggest fixes", Args: args(0, 0),
		Long: "Checks the host requirements for containers and asks the agent, if one is running, for problems. It\n" +
			"changes nothing. Exits with a non-zero code when containers cannot run here or the node has no\n" +
			"quorum.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := a.requireLocal("doctor"); err != nil {
				return err
			}
			local := api.Dial(a.socketPath())
			defer local.Close()
			info, err := local.Info(cmd.Context())
			running := err == nil
			if err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
				return err
			}
			opt, err := a.installed()
			if err != nil {
				return err
			}
			opt.DataDir = cmp.Or(info.DataDir, opt.DataDir)
			checks := a.Examine(cmd.Context(), opt, running)
			if i := slices.IndexFunc(checks, func(c api.Check) bool { return c.What == api.ReplicationCheck && c.Advice != "" }); i >= 0 && running {
				volumes, _ := local.Volumes(cmd.Context()) // on an error, it stays a warning
				checks[i].Severe = slices.ContainsFunc(volumes, func(v api.VolumeInfo) bool { return v.Replication != nil })
			}
			checks = append(checks, a.agentChecks(info, running)...)
			if info.Stale == nil {
				return a.printChecks(checks)
			}
			checks = append(checks, api.Check{What: "quorum", Found: staleText(*info.Stale), Advice: quorumAdvice, Severe: true})
			if err := a.printChecks(checks); !errors.Is(err, holdfast.ErrUnsupported) {
				return err
			}
			return errNoQuorum
		},
	}
}

// agentChecks returns the checks derived from the running agent's info.
func (a *app) agentChecks(info api.Info, running bool) []api.Check {
	if !running {
		return []api.Check{{What: "agent", Found: "not running: holdfast up starts one"}}
	}
	c := api.Check{What: "agent", Found: "running, version " + info.Version}
	if info.Version != a.Version {
		c.Advice = "this binary is version " + a.Version + ": run holdfast cluster upgrade to install it"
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
func (a *app) printChecks(checks []api.Check) error {
	var severe []string
	t := newTable("CHECK", "", "FOUND")
	out := a.style(a.Stdout)
	for _, c := range checks {
		state := out.green("ok")
		switch {
		case c.Advice != "" && c.Severe:
			state = out.red("broken")
			severe = append(severe, c.What)
		case c.Advice != "":
			state = out.yellow("warning")
		}
		t.row(c.What, state, c.Found)
		if c.Advice != "" {
			t.row(" ", " ", "→ "+c.Advice)
		}
	}
	write := func() error { return t.write(a.Stdout) }
	if a.json {
		write = func() error { return a.printJSON(checks) }
	}
	if err := write(); err != nil {
		return err
	}
	if len(severe) > 0 {
		return holdfast.Errorf(holdfast.ErrUnsupported, "containers cannot run here until this is fixed: %s", strings.Join(severe, ", "))
	}
	return nil
}
