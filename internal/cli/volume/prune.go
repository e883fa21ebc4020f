package volume

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func pruneCommand(cli *command.CLI) *cobra.Command {
	var all, force bool
	cmd := &cobra.Command{
		Use: "prune", Short: "Delete unused anonymous volumes, or all unused volumes with --all", Args: command.Args(0, 0),
		Long: "Lists the volumes and asks for confirmation. A volume is in use while a replica mounts it or a\n" +
			"deployed app refers to it. After holdfast down the app's volumes are unused, so --all deletes its\n" +
			"data.",
		Example: "  holdfast volume prune\n" +
			"  holdfast volume prune --all --force    skip the confirmation",
		RunE: func(cmd *cobra.Command, _ []string) error { return pruneVolumes(cmd.Context(), cli, all, force) },
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include named volumes")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	return cmd
}

func pruneVolumes(ctx context.Context, cli *command.CLI, all, force bool) error {
	found, named, err := unusedVolumes(ctx, cli, all)
	if err != nil {
		return err
	}
	if named > 0 {
		cli.Note("kept %s: use --all to delete named volumes too", output.Plural(named, "unused volume"))
	}
	if len(found) > 0 && !force {
		nodeNames := cli.NodeNamer(ctx)
		t := output.NewTable("VOLUME", "SIZE", "AGE", "NODE")
		for _, v := range found {
			t.AddRow(v.Name, output.Size(v.SizeBytes), output.Age(cli.Now(), v.Created), nodeNames.Replace(v.Node))
		}
		if err := t.Write(cli.Stderr); err != nil {
			return err
		}
		if err := cli.Confirm("Delete " + output.Plural(len(found), "volume") + " permanently?"); err != nil {
			return err
		}
		now, _, err := unusedVolumes(ctx, cli, all) // check again: the prompt may have waited for hours
		if err != nil {
			return err
		}
		found = slices.DeleteFunc(found, func(v api.VolumeInfo) bool {
			return !slices.ContainsFunc(now, func(n api.VolumeInfo) bool { return n.Name == v.Name && n.Node == v.Node && n.Created.Equal(v.Created) })
		})
	}
	pruned := api.Pruned{Removed: []string{}}
	for _, v := range found {
		switch err := cli.API().RemoveVolume(ctx, v.Name); {
		case err == nil:
			pruned.Removed, pruned.FreedBytes = append(pruned.Removed, v.Name), pruned.FreedBytes+v.SizeBytes
		case !errors.Is(err, holdfast.ErrConflict) && !errors.Is(err, holdfast.ErrNotFound): // now in use, or already removed
			return err
		}
	}
	return cli.PrintPruned(pruned, "volume", nil)
}

// unusedVolumes returns the volumes that no replica uses and no app declares. Named volumes are
// included if all is set, and only counted otherwise.
func unusedVolumes(ctx context.Context, cli *command.CLI, all bool) (found []api.VolumeInfo, named int, err error) {
	volumes, err := cli.API().Volumes(ctx)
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
