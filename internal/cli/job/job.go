// Package job implements `holdfast job`, which lists and runs jobs.
package job

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast job`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("job", "Manage jobs: services that run to completion",
		listCommand(cli), runCommand(cli))
}

func listCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the jobs, their schedules and last runs", Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			jobs, err := cli.Services(cmd.Context(), nil, isJob)
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(jobs)
			}
			t := output.NewTable("APP", "JOB", "SCHEDULE", "LAST FIRE", "LAST RUN", "RESULT")
			for _, s := range jobs {
				run, result := lastRun(s)
				t.AddRow(s.App, s.Name, schedule(s.Triggers), output.Age(cli.Now(), lastFire(s)), run, result)
			}
			return t.Write(cli.Stdout)
		},
	}
}

func schedule(triggers []holdfast.Trigger) string {
	var out []string
	for _, t := range triggers {
		if t.Cron != "" {
			out = append(out, t.Cron)
		}
	}
	return strings.Join(out, ", ")
}

// lastFire is when the schedule last started the job; a deploy sets the clock without starting it.
func lastFire(s api.ServiceView) time.Time {
	if schedule(s.Triggers) == "" || s.Run.LastFire.Equal(s.Rollout.Started) {
		return time.Time{}
	}
	return s.Run.LastFire
}

// lastRun is a job's newest replica and how it ended.
func lastRun(s api.ServiceView) (id, result string) {
	if len(s.Replicas) == 0 {
		return "", ""
	}
	last := slices.MaxFunc(s.Replicas, func(a, b api.ReplicaView) int { return a.Created.Compare(b.Created) })
	if last.Status.State.Ended() {
		return last.ID, "exit code " + strconv.Itoa(last.Status.ExitCode)
	}
	return last.ID, output.ReplicaState(last)
}

func runCommand(cli *command.CLI) *cobra.Command {
	var detach bool
	cmd := &cobra.Command{
		Use: "run JOB", Short: "Run a job once, print its output and exit with its exit code", Args: command.Args(1, 1),
		Long:              "It follows the first attempt. If that fails, the job's restart policy may retry it in the background.",
		ValidArgsFunction: cli.Complete(1, command.ServiceNamesIf(isJob)),
		RunE: cli.InApp(func(ctx context.Context, app string, given []string) error {
			return jobRun(ctx, cli, app, given[0], detach)
		}),
	}
	cmd.Flags().BoolVarP(&detach, "detach", "d", false, "return when the run is accepted")
	return cmd
}

func isJob(s api.ServiceView) bool { return s.Mode == holdfast.Job }

func jobRun(ctx context.Context, cli *command.CLI, name, job string, detach bool) error {
	before, err := cli.API().Service(ctx, name, job)
	if err != nil {
		return err
	}
	changes, err := cli.API().RunJob(ctx, name, job)
	if err != nil {
		return err
	}
	if detach {
		return cli.PrintChanges(ctx, changes, "Nothing to run.")
	}
	run, err := cli.Deployer(nil).WaitForReplica(ctx, name, job, changes.Revision, before, func(r api.ReplicaView) bool { return true })
	if err != nil {
		return err
	}
	if err := replicacmd.PrintOutput(ctx, cli, name, run.ID); err != nil {
		return err
	}
	run, err = cli.Deployer(nil).WaitForReplica(ctx, name, job, changes.Revision, before, func(r api.ReplicaView) bool {
		return r.ID == run.ID && r.Status.State.Ended()
	})
	if err != nil {
		return err
	}
	if run.Status.State == holdfast.Failed {
		return &command.ExitError{Code: max(run.Status.ExitCode, 1), Text: "job " + job + " failed: " + output.ReplicaReason(run)}
	}
	return nil
}
