package cli

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// downFlags selects what down removes with an app, and how.
type downFlags struct {
	grace
	volumes, detach, dryRun bool
	rmi                     string
}

func (a *app) downCommand() *cobra.Command {
	var f downFlags
	cmd := &cobra.Command{
		Use:   "down",
		Short: "Stop and remove the app; volumes are kept by default",
		Example: "  holdfast down              stop this directory's app, draining in-flight requests\n" +
			"  holdfast down --volumes    also delete its data, even if it is already down",
		Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			name, err := a.appName(cmd.Context())
			if err != nil {
				return err
			}
			switch {
			case f.volumes && f.detach:
				return usage("--volumes cannot be used with --detach: volumes are deleted once the app is gone")
			case f.rmi != "" && f.detach:
				return usage("--rmi cannot be used with --detach: images are removed once the app is gone")
			case f.rmi != "" && f.rmi != "all" && f.rmi != "local":
				return usage("--rmi %s: want all, or local for images built only for this app", f.rmi)
			}
			return a.down(cmd.Context(), name, f)
		},
	}
	fl := cmd.Flags()
	fl.BoolVarP(&f.volumes, "volumes", "v", false, "delete the app's volumes and their data")
	fl.StringVar(&f.rmi, "rmi", "", "remove images that no other app needs: all, or local for those built for this app")
	fl.BoolVarP(&f.detach, "detach", "d", false, "return once the change is accepted, without waiting")
	fl.BoolVar(&f.dryRun, "dry-run", false, "print the planned changes without applying them")
	f.register(cmd)
	noopFlags(cmd, "remove-orphans")
	return cmd
}

func (a *app) down(ctx context.Context, name string, f downFlags) error {
	before, err := a.api().App(ctx, name)
	if f.volumes && errors.Is(err, holdfast.ErrNotFound) {
		return a.deleteLeft(ctx, name, f.dryRun, err)
	}
	if err != nil {
		return err
	}
	changes, err := a.api().Down(ctx, name, f.given, f.dryRun)
	if err != nil {
		return err
	}
	if f.dryRun || f.detach {
		return a.printChanges(ctx, changes, "Nothing to remove.")
	}
	screen := a.show(name)
	screen.known(before, false)
	err = a.deployer(screen).WaitForRemoval(ctx, name)
	if err == nil && f.volumes {
		err = a.deleteVolumes(ctx, screen, before)
	}
	if err == nil && f.rmi != "" {
		err = a.deleteImages(ctx, screen, before, f.rmi == "local")
	}
	screen.close()
	if err != nil {
		return err
	}
	if a.json {
		return a.printJSON(changes)
	}
	a.printf("%s is down\n", name)
	return nil
}

// deleteVolumes removes the volumes of an app after down. It skips external volumes and those that
// were never created.
func (a *app) deleteVolumes(ctx context.Context, screen *live, before api.AppView) error {
	names, err := a.anonymousVolumes(ctx, before)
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
		err := a.api().RemoveVolume(ctx, name)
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
func (a *app) anonymousVolumes(ctx context.Context, of api.AppView) (names []string, err error) {
	if !slices.ContainsFunc(of.Services, func(s api.ServiceView) bool {
		return slices.ContainsFunc(s.Replicas, func(r api.ReplicaView) bool { return r.Lineage != "" })
	}) {
		return nil, nil // listing volumes is slow: it measures each one
	}
	all, err := a.api().Volumes(ctx)
	for _, v := range all {
		if v.Anonymous && v.Labels[holdfast.AppLabel] == of.Name {
			names = append(names, v.Name)
		}
	}
	return names, err
}

// deleteImages removes the images of an app after down, or only those built for it if built is set.
// It skips images that are still in use.
func (a *app) deleteImages(ctx context.Context, screen *live, before api.AppView, built bool) error {
	done := map[string]bool{}
	for _, s := range before.Services {
		if done[s.Image] || built && !strings.HasPrefix(s.Image, image.LocalHost+"/") {
			continue
		}
		done[s.Image] = true
		task := screen.Start("remove image " + shortImage(s.Image))
		ref := s.Image
		if name, _, _ := strings.Cut(ref, "@"); !strings.HasPrefix(ref, image.LocalHost+"/") && strings.Contains(path.Base(name), ":") {
			ref = name // removing by digest would drop all of the image's tags, including the user's
		}
		err := a.api().RemoveImage(ctx, ref)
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
func (a *app) deleteLeft(ctx context.Context, name string, dryRun bool, gone error) error {
	inFile := map[string]bool{}
	if p, err := a.Load(ctx, a.loadOptions(ctx)); err == nil && p.Name == name {
		for _, v := range p.Deployment.Volumes {
			inFile[v.Name] = !v.External
		}
	}
	all, err := a.api().Volumes(ctx)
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
		a.printf("would delete %s\n", strings.Join(left, ", "))
		return nil
	}
	return a.removeEach(left, func(volume string) error { return a.api().RemoveVolume(ctx, volume) })
}
