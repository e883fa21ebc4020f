package app

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	servicecmd "github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// downFlags selects what down removes with an app, and how.
type downFlags struct {
	servicecmd.GraceFlag
	volumes, detach, dryRun bool
	rmi                     string
}

// DownCommand returns the command `holdfast down`.
func DownCommand(cli *command.CLI) *cobra.Command {
	var f downFlags
	cmd := &cobra.Command{
		Use:   "down",
		Short: "Stop and remove the app; volumes are kept by default",
		Example: "  holdfast down              stop this directory's app, draining in-flight requests\n" +
			"  holdfast down --volumes    also delete its data, even if it is already down",
		Args: command.Args(0, 0),
		RunE: cli.InApp(func(ctx context.Context, name string, _ []string) error {
			switch {
			case f.volumes && f.detach:
				return command.Usagef("--volumes cannot be used with --detach: volumes are deleted once the app is gone")
			case f.rmi != "" && f.detach:
				return command.Usagef("--rmi cannot be used with --detach: images are removed once the app is gone")
			case f.rmi != "" && f.rmi != "all" && f.rmi != "local":
				return command.Usagef("--rmi %s: want all, or local for images built only for this app", f.rmi)
			}
			return takeDown(ctx, cli, name, f)
		}),
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.volumes, "volumes", "v", false, "delete the app's volumes and their data")
	fl.StringVar(&f.rmi, "rmi", "", "remove images that no other app needs: all, or local for those built for this app")
	fl.BoolVarP(&f.detach, "detach", "d", false, "return once the change is accepted, without waiting")
	fl.BoolVar(&f.dryRun, "dry-run", false, "print the planned changes without applying them")
	f.Register(cmd)
	command.NoopFlags(cmd, "remove-orphans")
	return cmd
}

func takeDown(ctx context.Context, cli *command.CLI, name string, f downFlags) error {
	before, err := cli.API().App(ctx, name)
	if f.volumes && errors.Is(err, holdfast.ErrNotFound) {
		return deleteLeft(ctx, cli, name, f.dryRun, err)
	}
	if err != nil {
		return err
	}
	changes, err := cli.API().Down(ctx, name, f.Value, f.dryRun)
	if err != nil {
		return err
	}
	if f.dryRun || f.detach {
		return cli.PrintChanges(ctx, changes, "Nothing to remove.")
	}
	screen := cli.StartProgress(name)
	screen.SetBaseline(before, false)
	err = cli.Deployer(screen).WaitForRemoval(ctx, name)
	if err == nil && f.volumes {
		err = deleteVolumes(ctx, cli, screen, before)
	}
	if err == nil && f.rmi != "" {
		err = deleteImages(ctx, cli, screen, before, f.rmi == "local")
	}
	screen.Close()
	if err != nil {
		return err
	}
	return cli.PrintResult(changes, "%s is down\n", name)
}

// deleteVolumes removes the volumes of an app after down. It skips external volumes and those that
// were never created.
func deleteVolumes(ctx context.Context, cli *command.CLI, screen *output.Progress, before api.AppView) error {
	names, err := anonymousVolumes(ctx, cli, before)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(before.Volumes)) {
		if v := before.Volumes[key]; !v.External {
			names = append(names, v.Name)
		}
	}
	for _, name := range names {
		task := screen.Start("delete volume " + name)
		err := cli.API().RemoveVolume(ctx, name)
		if errors.Is(err, holdfast.ErrNotFound) {
			err = nil
		}
		task.Finish(deploy.Result{Err: err})
		if err != nil {
			return err
		}
	}
	return nil
}

// anonymousVolumes returns the anonymous volumes left by an app's replicas.
func anonymousVolumes(ctx context.Context, cli *command.CLI, of api.AppView) (names []string, err error) {
	if !slices.ContainsFunc(of.Services, func(s api.ServiceView) bool {
		return slices.ContainsFunc(s.Replicas, func(r api.ReplicaView) bool { return r.Lineage != "" })
	}) {
		return nil, nil // listing volumes is slow: it measures each one
	}
	all, err := cli.API().Volumes(ctx)
	for _, v := range all {
		if v.Anonymous && v.Labels[holdfast.AppLabel] == of.Name {
			names = append(names, v.Name)
		}
	}
	return names, err
}

// deleteImages removes the images of an app after down, or only those built for it if built is set.
// It skips images that are still in use.
func deleteImages(ctx context.Context, cli *command.CLI, screen *output.Progress, before api.AppView, built bool) error {
	done := map[string]bool{}
	for _, s := range before.Services {
		if done[s.Image] || built && !strings.HasPrefix(s.Image, image.LocalHost+"/") {
			continue
		}
		done[s.Image] = true
		task := screen.Start("remove image " + output.ShortImage(s.Image))
		ref := s.Image
		if name, _, _ := strings.Cut(ref, "@"); !strings.HasPrefix(ref, image.LocalHost+"/") && strings.Contains(path.Base(name), ":") {
			ref = name // removing by digest would drop all of the image's tags, including the user's
		}
		err := cli.API().RemoveImage(ctx, ref)
		detail := ""
		if errors.Is(err, holdfast.ErrConflict) || errors.Is(err, holdfast.ErrNotFound) {
			detail, err = "left: "+err.Error(), nil
		}
		task.Finish(deploy.Result{Detail: detail, Err: err})
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteLeft removes the volumes of an app that is already down: those it created, and those in the
// local Compose file if that file defines the app. If there are none, it returns gone.
func deleteLeft(ctx context.Context, cli *command.CLI, name string, dryRun bool, gone error) error {
	inFile := map[string]bool{}
	if p, err := cli.Load(ctx, cli.LoadOptions(ctx)); err == nil && p.Name == name {
		for _, v := range p.Deployment.Volumes {
			inFile[v.Name] = !v.External
		}
	}
	all, err := cli.API().Volumes(ctx)
	if err != nil {
		return err
	}
	var left []string
	for _, v := range all {
		if v.App == "" && (inFile[v.Name] || v.Labels[holdfast.AppLabel] == name) && !slices.Contains(left, v.Name) {
			left = append(left, v.Name)
		}
	}
	if len(left) == 0 {
		return gone
	}
	if dryRun {
		cli.Printf("would delete %s\n", strings.Join(left, ", "))
		return nil
	}
	return cli.RemoveEach(left, func(volume string) error { return cli.API().RemoveVolume(ctx, volume) })
}

// Down takes an app down as holdfast down does without flags.
func Down(ctx context.Context, cli *command.CLI, name string) error {
	return takeDown(ctx, cli, name, downFlags{})
}
