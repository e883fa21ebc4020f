package cli

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) imagePruneCommand() *cobra.Command {
	var all, force bool
	cmd := &cobra.Command{
		Use: "prune", Short: "Delete unused untagged images, or all unused images with --all", Args: args(0, 0),
		Long: "Lists the images and asks for confirmation. An image is in use while a release in the history refers\n" +
			"to it, so an app's images are unused after holdfast down. --all also deletes imported and pushed\n" +
			"images, which may have no other copy. Garbage collection removes images of earlier builds after a\n" +
			"day, and images available from a registry when less than 15% of the disk is free.",
		Example: "  holdfast image prune\n" +
			"  holdfast image prune --all --force    skip the confirmation",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.pruneImages(cmd.Context(), all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include tagged images")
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
		a.note("kept %s: use --all to delete tagged images too", plural(named, "unused image"))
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
		Use: "prune", Short: "Delete unused anonymous volumes, or all unused volumes with --all", Args: args(0, 0),
		Long: "Lists the volumes and asks for confirmation. A volume is in use while a replica mounts it or a\n" +
			"deployed app refers to it. After holdfast down the app's volumes are unused, so --all deletes its\n" +
			"data.",
		Example: "  holdfast volume prune\n" +
			"  holdfast volume prune --all --force    skip the confirmation",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.pruneVolumes(cmd.Context(), all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include named volumes")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	return cmd
}

func (a *app) pruneVolumes(ctx context.Context, all, force bool) error {
	found, named, err := a.unusedVolumes(ctx, all)
	if err != nil {
		return err
	}
	if named > 0 {
		a.note("kept %s: use --all to delete named volumes too", plural(named, "unused volume"))
	}
	if len(found) > 0 && !force {
		t := newTable("VOLUME", "SIZE", "AGE", "NODE")
		for _, v := range found {
			t.row(v.Name, size(v.SizeBytes), since(a.Now(), v.Created), a.nodeNames(ctx).Replace(v.Node))
		}
		if err := t.write(a.Stderr); err != nil {
			return err
		}
		if err := a.confirm("Delete " + plural(len(found), "volume") + " permanently?"); err != nil {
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
		case len(v.UsedBy) > 0 || v.App != "" || v.Unavailable != "" || v.Damage != "":
		case all || v.Anonymous:
			found = append(found, v)
		default:
			named++
		}
	}
	return found, named, err
}
