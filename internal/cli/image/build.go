package image

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// buildFlags change how images are built.
type buildFlags struct {
	noCache, pull, push, quiet bool
	args                       []string
}

// BuildCommand returns the command `holdfast build`.
func BuildCommand(cli *command.CLI) *cobra.Command {
	var f buildFlags
	cmd := &cobra.Command{
		Use: "build [SERVICE...]", Short: "Build the images of the Compose file", Args: command.Args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error {
			p, err := cli.LoadProjectWithNotes(cmd.Context(), services)
			if err != nil {
				return err
			}
			if err := f.apply(cli, p); err != nil {
				return err
			}
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			cli.Quiet = cli.Quiet || f.quiet
			if err := buildAll(cmd.Context(), cli, p, deploy.Options{Rebuild: f.noCache || f.pull}); err != nil || !f.push {
				return err
			}
			return pushAll(cmd.Context(), cli, p, false)
		},
	}
	fl := cmd.Flags()
	fl.BoolVar(&f.noCache, "no-cache", false, "rebuild everything, even if the inputs are unchanged")
	fl.BoolVar(&f.pull, "pull", false, "pull newer base images")
	fl.StringArrayVar(&f.args, "build-arg", nil, "NAME=VALUE for a Dockerfile ARG, or NAME to pass through; repeat for several")
	fl.BoolVar(&f.push, "push", false, "push the images after building")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only the images")
	command.NoopFlags(cmd, "with-dependencies")
	return cmd
}

// apply applies the flags to the project's Dockerfile builds.
func (f *buildFlags) apply(cli *command.CLI, p *compose.Project) error {
	args, err := cli.Variables("--build-arg", f.args)
	if err != nil {
		return err
	}
	for service, src := range p.Sources {
		if src.Build == nil {
			continue
		}
		b := *src.Build
		b.NoCache, b.Pull, b.Args = b.NoCache || f.noCache, b.Pull || f.pull, maps.Clone(b.Args)
		for _, arg := range args {
			if b.Args == nil {
				b.Args = map[string]string{}
			}
			name, value, _ := strings.Cut(arg, "=")
			b.Args[name] = value
		}
		src.Build = &b
		p.Sources[service] = src
	}
	return nil
}

func buildAll(ctx context.Context, cli *command.CLI, p *compose.Project, opt deploy.Options) error {
	if len(p.Sources) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "no service of %s has a build section: all images come from registries", p.Name)
	}
	screen := cli.StartProgress(p.Name)
	refs := map[string]string{}
	for _, service := range slices.Sorted(maps.Keys(p.Sources)) {
		ref, err := cli.Deployer(screen).Build(ctx, service, p.Sources[service], opt)
		if err != nil {
			screen.Close()
			return err
		}
		refs[service] = ref
	}
	screen.Close()
	if cli.JSON {
		return cli.PrintJSON(refs)
	}
	for _, service := range slices.Sorted(maps.Keys(refs)) {
		cli.Printf("%s\n", refs[service])
	}
	return nil
}

// PushCommand returns the command `holdfast push`.
func PushCommand(cli *command.CLI) *cobra.Command {
	var deps, lenient, quiet bool
	cmd := &cobra.Command{
		Use: "push [SERVICE...]", Short: "Push built images to the registries named in image:",
		Long: "Use this to share images outside the cluster. Nodes fetch images from each other and need no\n" +
			"registry.",
		Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, services []string) error {
			cli.Quiet = cli.Quiet || quiet
			p, err := cli.LoadProjectWithNotes(cmd.Context(), services)
			if err != nil {
				return err
			}
			if !deps && len(services) > 0 {
				maps.DeleteFunc(p.Sources, func(s string, _ holdfast.ImageSource) bool { return !slices.Contains(services, s) })
			}
			return pushAll(cmd.Context(), cli, p, lenient)
		},
	}
	fl := cmd.Flags()
	fl.BoolVar(&deps, "include-deps", false, "also push the images of dependencies")
	fl.BoolVar(&lenient, "ignore-push-failures", false, "continue when a push fails")
	fl.BoolVarP(&quiet, "quiet", "q", false, "do not show progress")
	return cmd
}

// pushAll pushes each service's latest build under those of its names that include a registry.
func pushAll(ctx context.Context, cli *command.CLI, p *compose.Project, lenient bool) error {
	var refs []string
	for _, service := range slices.Sorted(maps.Keys(p.Sources)) {
		src := p.Sources[service]
		for _, name := range src.Names() {
			if !strings.HasPrefix(name, image.LocalHost+"/") && !slices.Contains(refs, name) {
				refs = append(refs, name)
			}
		}
	}
	if len(refs) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "nothing to push: no service of %s has both a build section and an image: that names a registry", p.Name)
	}
	screen := cli.StartProgress(p.Name)
	defer screen.Close()
	for _, ref := range refs {
		if err := cli.Deployer(screen).Push(ctx, ref); err != nil && !lenient {
			return err
		}
	}
	return nil
}

// PullCommand returns the command `holdfast pull`.
func PullCommand(cli *command.CLI) *cobra.Command {
	var policy string
	var quiet bool
	cmd := &cobra.Command{
		Use: "pull [SERVICE...]", Short: "Pull the images of services and their dependencies",
		Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, services []string) error {
			if command.OneOf(policy, "always", "missing") != nil {
				return command.Usagef("--policy %s: want always or missing", policy)
			}
			cli.Quiet = cli.Quiet || quiet
			p, err := cli.LoadProjectWithNotes(cmd.Context(), services)
			if err != nil {
				return err
			}
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			return pullEach(cmd.Context(), cli, p.Name, deploy.RegistryImages(p), policy)
		},
	}
	cmd.Flags().StringVar(&policy, "policy", "always", "always, or missing to pull only absent images")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the images")
	command.NoopFlags(cmd, "include-deps", "ignore-buildable")
	return cmd
}
