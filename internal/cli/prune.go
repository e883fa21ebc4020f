package cli

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/image"
)

func (a *app) imagePruneCommand() *cobra.Command {
	var all, force bool
	cmd := &cobra.Command{
		Use: "prune", Short: "Delete the images that nothing uses and nobody has named; with --all those with a name, too", Args: args(0, 0),
		Long: "Lists them and asks first. An image is used while a release in history names it: after holdfast down nothing uses the app's\n" +
			"images. --all deletes those that were imported or pushed here as well, though they may be nowhere else.\n" +
			"By themselves go images of former builds, after a day, and when less than 15 % of the disk is free those that a registry has.",
		Example: "  holdfast image prune\n" +
			"  holdfast image prune --all --force    ask nothing",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.pruneImages(cmd.Context(), all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "images with a name, too")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	return cmd
}

func (a *app) pruneImages(ctx context.Context, all, force bool) error {
	images, err := a.api().Images(ctx)
	if err != nil {
		return err
	}
	images = slices.DeleteFunc(images, func(i api.Image) bool { return i.InUse })
	unused := len(images)
	if !all {
		images = slices.DeleteFunc(images, func(i api.Image) bool { return !image.IsUnnamed(i.Name) })
	}
	if named := unused - len(images); named > 0 {
		a.note("%s with a name left alone, though unused: --all deletes those, too", plural(named, "image"))
	}
	if len(images) > 0 && !force {
		if err := a.imageTable(images).write(a.Stderr); err != nil {
			return err
		}
		if err := a.confirm("Delete " + plural(len(images), "image") + "?"); err != nil {
			return err
		}
	}
	p, err := a.api().PruneImages(ctx, all) // call even with no images to remove: it frees unreferenced data
	return a.printPruned(p, "image", err)
}

func (a *app) volumePruneCommand() *cobra.Command {
	var all, force bool
	cmd := &cobra.Command{
		Use: "prune", Short: "Delete the anonymous volumes that nothing uses; with --all those with a name, too", Args: args(0, 0),
		Long: "Lists them and asks first. A volume is used while a replica mounts it or a deployed app names it: after holdfast down\n" +
			"nothing uses the app's volumes, and --all deletes its data.",
		Example: "  holdfast volume prune\n" +
			"  holdfast volume prune --all --force    ask nothing",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.pruneVolumes(cmd.Context(), all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "volumes with a name, too")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	return cmd
}

func (a *app) pruneVolumes(ctx context.Context, all, force bool) error {
	found, named, err := a.unusedVolumes(ctx, all)
	if err != nil {
		return err
	}
	if named > 0 {
		a.note("%s with a name left alone, though unused: --all deletes those, too", plural(named, "volume"))
	}
	if len(found) > 0 && !force {
		t := newTable("VOLUME", "SIZE", "AGE", "NODE")
		for _, v := range found {
			t.row(v.Name, size(v.SizeBytes), since(a.Now(), v.Created), a.nodeNames(ctx).Replace(v.Node))
		}
		if err := t.write(a.Stderr); err != nil {
			return err
		}
		if err := a.confirm("Delete " + plural(len(found), "volume") + " for good?"); err != nil {
			return err
		}
		now, _, err := a.unusedVolumes(ctx, all) // check again: the prompt may have waited for hours
		if err != nil {
			return err
		}
		found = slices.DeleteFunc(found, func(v api.VolumeInfo) bool {
			return !slices.ContainsFunc(now, func(n api.VolumeInfo) bool { return n.Name == v.Name && n.Node == v.Node && n.Created.Equal(v.Created) })
		})
	}
	pruned := api.Pruned{Removed: []string{}}
	for _, v := range found {
		switch err := a.api().RemoveVolume(ctx, v.Name); {
		case err == nil:
			pruned.Removed, pruned.FreedBytes = append(pruned.Removed, v.Name), pruned.FreedBytes+v.SizeBytes
		case !errors.Is(err, holdfast.ErrConflict) && !errors.Is(err, holdfast.ErrNotFound): // now in use, or already removed
			return err
		}
	}
	return a.printPruned(pruned, "volume", nil)
}

// unusedVolumes returns the volumes that no replica uses and no app declares. Named volumes are
// included if all is set, and only counted otherwise.
func (a *app) unusedVolumes(ctx context.Context, all bool) (found []api.VolumeInfo, named int, err error) {
	volumes, err := a.api().Volumes(ctx)
	for _, v := range volumes {
		switch {
		case len(v.UsedBy) > 0 || v.App != "" || v.Away != "" || v.Damage != "":
		case all || v.Anonymous:
			found = append(found, v)
		default:
			named++
		}
	}
	return found, named, err
}
