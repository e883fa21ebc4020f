package image

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
)

func pruneCommand(cli *command.CLI) *cobra.Command {
	var all, force bool
	cmd := &cobra.Command{
		Use: "prune", Short: "Delete unused untagged images, or all unused images with --all", Args: command.Args(0, 0),
		Long: "Lists the images and asks for confirmation. An image is in use while a release in the history refers\n" +
			"to it, so an app's images are unused after holdfast down. --all also deletes imported and pushed\n" +
			"images, which may have no other copy. Garbage collection removes images of earlier builds after a\n" +
			"day, and images available from a registry when less than 15% of the disk is free.",
		Example: "  holdfast image prune\n" +
			"  holdfast image prune --all --force    skip the confirmation",
		RunE: func(cmd *cobra.Command, _ []string) error { return pruneImages(cmd.Context(), cli, all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include tagged images")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	return cmd
}

func pruneImages(ctx context.Context, cli *command.CLI, all, force bool) error {
	images, err := cli.API().Images(ctx)
	if err != nil {
		return err
	}
	images = slices.DeleteFunc(images, func(i api.Image) bool { return i.InUse })
	unused := len(images)
	if !all {
		images = slices.DeleteFunc(images, func(i api.Image) bool { return !image.IsUnnamed(i.Name) })
	}
	if named := unused - len(images); named > 0 {
		cli.Note("kept %s: use --all to delete tagged images too", output.Plural(named, "unused image"))
	}
	if len(images) > 0 && !force {
		if err := imageTable(cli, images).Write(cli.Stderr); err != nil {
			return err
		}
		if err := cli.Confirm("Delete " + output.Plural(len(images), "image") + "?"); err != nil {
			return err
		}
	}
	p, err := cli.API().PruneImages(ctx, all) // call even with no images to remove: it frees unreferenced data
	return cli.PrintPruned(p, "image", err)
}
