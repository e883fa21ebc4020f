package app

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// runFlags are the flags of run. The user, directory and environment are those of the whole container.
type runFlags struct {
	replicacmd.ExecFlags
	ports                                                   []string
	detach, remove, noDeps, servicePorts, useAliases, build bool
	name, entrypoint, pull                                  string
	volumes, capAdd, capDrop, labels, envFiles              []string
}

// RunCommand returns the command `holdfast run`.
func RunCommand(cli *command.CLI) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use:   "run SERVICE [COMMAND] [ARG...]",
		Short: "Run a one-off command in a new container of a service",
		Long: "Starts a container with the service's image, environment, networks, volumes and secrets, and runs\n" +
			"COMMAND or the service's own command. It exits with the command's exit code and removes the\n" +
			"container. Dependencies are deployed first. The container is not a replica of the service: it\n" +
			"receives no requests and publishes no ports.",
		Example: "  holdfast run web python manage.py migrate\n" +
			"  holdfast run --no-deps web sh                     a shell\n" +
			"  holdfast run -T db pg_dump -h db shop > dump.sql   no TTY: output is unmodified\n" +
			"  holdfast run -d --name import web ./import.sh      in the background: holdfast logs import",
		Args:              command.Args(1, -1),
		ValidArgsFunction: cli.Complete(1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			f.Asked = cmd.Flags().Changed("interactive")
			return runOneOff(cmd.Context(), cli, f, given[0], given[1:])
		},
	}
	f.Register(cmd)
	fl := cmd.Flags()
	fl.BoolVarP(&f.detach, "detach", "d", false, "run in the background and print its name; remove it with holdfast rm NAME")
	fl.BoolVar(&f.remove, "rm", false, "remove it when it exits, even with --detach")
	fl.BoolVar(&f.noDeps, "no-deps", false, "do not deploy dependencies")
	fl.BoolVarP(&f.servicePorts, "service-ports", "P", false, "publish the service's ports")
	fl.StringArrayVarP(&f.ports, "publish", "p", nil, "port to publish, as in the Compose file; repeat for several")
	fl.BoolVar(&f.useAliases, "use-aliases", false, "use the service's network aliases")
	fl.BoolVar(&f.build, "build", false, "rebuild images even if their inputs are unchanged")
	fl.StringVar(&f.name, "name", "", "name of the run (default: SERVICE-run-…)")
	fl.StringVar(&f.entrypoint, "entrypoint", "", "override the image's entrypoint; COMMAND supplies all its arguments")
	fl.StringArrayVarP(&f.volumes, "volume", "v", nil, "additional volume or directory to mount, as in the Compose file; repeat for several")
	fl.StringArrayVar(&f.capAdd, "cap-add", nil, "capability to add; repeat for several")
	fl.StringArrayVar(&f.capDrop, "cap-drop", nil, "capability to drop; repeat for several")
	fl.StringArrayVarP(&f.labels, "label", "l", nil, "NAME=VALUE: label of the container; repeat for several")
	fl.StringArrayVar(&f.envFiles, "env-from-file", nil, "file of environment variables; repeat for several")
	fl.StringVar(&f.pull, "pull", "", "pull policy: always, missing or never (default: from the Compose file)")
	command.NoopFlags(cmd, "quiet-build", "quiet-pull")
	return cmd
}

func runOneOff(ctx context.Context, cli *command.CLI, f runFlags, service string, command []string) error {
	if !f.detach {
		if err := replicacmd.ChooseTerminal(cli, &f.ExecFlags); err != nil {
			return err
		}
	}
	p, err := oneOff(ctx, cli, &f, service, command)
	if err != nil {
		return err
	}
	if err := agentcmd.Ensure(ctx, cli); err != nil {
		return err
	}
	before, err := cli.Deployer(nil).Current(ctx, p.Name)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(before.Services, func(s api.ServiceView) bool { return s.Name == f.name }) {
		return holdfast.Errorf(holdfast.ErrConflict, "--name %s: a service or run with this name already exists: choose another, or remove it with holdfast rm", f.name)
	}
	screen := cli.StartProgress(p.Name)
	replica, err := startOneOff(ctx, cli, screen, p, f, before)
	screen.Close()
	if f.detach && err == nil {
		cli.Printf("%s\n", f.name)
		return nil
	}
	defer forgetOneOff(ctx, cli, p.Name, f.name)
	if err != nil {
		return err
	}
	f.User, f.Workdir = "", "" // the container has them
	return replicacmd.Exec(ctx, cli, f.ExecFlags, replica, nil, nil)
}

// oneOff loads the app with only the service and its dependencies. The service becomes a job named
// after the run.
func oneOff(ctx context.Context, cli *command.CLI, f *runFlags, service string, argv []string) (*compose.Project, error) {
	var err error
	if cli.Compose.Override, err = f.override(cli, service, argv); err != nil {
		return nil, err
	}
	p, err := cli.LoadProject(ctx, []string{service})
	if err != nil {
		return nil, err
	}
	d := &p.Deployment
	at := slices.IndexFunc(d.Services, func(s holdfast.Spec) bool { return s.Name == service })
	if at < 0 {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no service %q", service)
	}
	spec := d.Services[at]
	if spec.Static != nil {
		return nil, command.Usagef("run %s: it serves files and has no container", service)
	}
	if f.name == "" {
		f.name = service[:min(len(service), 50)] + "-run-" + strings.ToLower(rand.Text()[:6])
	}
	f.apply(&spec)
	for _, s := range d.Services { // services left out of this deployment are not orphans
		d.Others = append(slices.Clip(d.Others), s.Name)
	}
	d.Services = slices.Delete(slices.Clone(d.Services), at, at+1)
	if f.noDeps {
		d.Services, spec.DependsOn = nil, nil
	}
	d.Services = append(d.Services, spec)
	if src, built := p.Sources[service]; built {
		p.Sources = maps.Clone(p.Sources)
		p.Sources[f.name] = src
	}
	return p, nil
}

// override returns a Compose override document that applies the flags to the service.
func (f *runFlags) override(cli *command.CLI, service string, command []string) ([]byte, error) {
	env, err := cli.Variables("--env", f.Env)
	if err != nil {
		return nil, err
	}
	keys := map[string]any{}
	literal := func(list []string) []string { // escape the values against interpolation
		out := make([]string, len(list))
		for i, text := range list {
			out[i] = strings.ReplaceAll(text, "$", "$$")
		}
		return out
	}
	for key, list := range map[string][]string{
		"command": command, "environment": env, "volumes": f.volumes, "cap_add": f.capAdd, "cap_drop": f.capDrop, "labels": f.labels, "env_file": f.envFiles,
		"ports": f.ports,
	} {
		if len(list) > 0 {
			keys[key] = literal(list)
		}
	}
	for key, text := range map[string]string{"entrypoint": f.entrypoint, "user": f.User, "working_dir": f.Workdir, "pull_policy": f.pull} {
		if text != "" {
			keys[key] = literal([]string{text})[0]
		}
	}
	var entries []string
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		value, err := json.Marshal(keys[key]) // JSON is valid YAML
		if err != nil {
			return nil, err
		}
		if key == "ports" && !f.servicePorts {
			value = append([]byte("!override "), value...)
		}
		entries = append(entries, fmt.Sprintf("%s: %s", key, value))
	}
	if len(entries) == 0 {
		return nil, nil
	}
	return fmt.Appendf(nil, "services: {%q: {%s}}", service, strings.Join(entries, ", ")), nil
}

// apply converts a service's spec into the spec of the one-off run.
func (f *runFlags) apply(spec *holdfast.Spec) {
	spec.OneOff = &holdfast.OneOff{Of: spec.Name, Hold: !f.detach, Remove: f.remove || !f.detach}
	spec.Name, spec.Mode, spec.Replicas, spec.Scale, spec.Fleet = f.name, holdfast.Job, 0, nil, nil
	spec.Restart.Condition, spec.Mounts = "none", spec.InSlot(1).Mounts
	if data, _ := spec.DataMount(); spec.Database != nil { // the run is a client; the data belongs to the members
		spec.Database, spec.Mounts = nil, slices.DeleteFunc(spec.WithoutInitScripts().Mounts, func(m holdfast.Mount) bool { return m == data })
	}
	spec.Health, spec.Hooks, spec.Routes, spec.Triggers = holdfast.Health{}, holdfast.Hooks{}, nil, nil
	spec.Process.TTY, spec.Process.Stdin = false, false
	if !f.servicePorts && len(f.ports) == 0 {
		spec.Ports = nil
	}
	spec.Ports = slices.Clone(spec.Ports)
	for i := range spec.Ports {
		spec.Ports[i].PerReplica = false
	}
	spec.Networks = slices.Clone(spec.Networks)
	for i := range spec.Networks {
		spec.Networks[i].IPv4 = holdfast.Attachment{}.IPv4
		if !f.useAliases {
			spec.Networks[i].Aliases = nil
		}
	}
}

// startOneOff deploys the run with what it depends on, and returns its replica once that waits for its command.
func startOneOff(ctx context.Context, cli *command.CLI, screen *output.Progress, p *compose.Project, f runFlags, before api.AppView) (string, error) {
	d := cli.Deployer(screen)
	changes, err := d.Apply(ctx, p, deploy.Options{Rebuild: f.build})
	if err != nil || f.detach {
		return "", err
	}
	screen.SetBaseline(before, false)
	for status, err := range cli.API().WatchRollout(ctx, p.Name, api.RolloutRequest{After: changes.Revision, Before: before.Baseline()}) {
		if err != nil {
			return "", err
		}
		v := status.App
		screen.Show(&v)
		for _, s := range v.Services {
			if s.Name != f.name {
				continue
			}
			for _, r := range s.Replicas {
				switch {
				case r.Status.State.Ended():
					return "", holdfast.Errorf(holdfast.ErrUnavailable, "run %s: %s", f.name, output.ReplicaReason(r))
				case !r.Status.State.Before(holdfast.Starting):
					return r.ID, nil
				}
			}
		}
		if len(status.Failures) > 0 {
			return "", d.Failure(ctx, v, status.Failures)
		}
	}
	return "", holdfast.Errorf(holdfast.ErrNotFound, "app %s was removed before %s could run", p.Name, f.name)
}

// forgetOneOff removes a one-off run, even after an interrupt. If that fails, the leader removes it
// later.
func forgetOneOff(ctx context.Context, cli *command.CLI, app, name string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_, _ = cli.API().RemoveService(ctx, app, name, nil)
}
