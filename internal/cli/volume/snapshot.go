package volume

import (
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

func snapshotCommand(cli *command.CLI) *cobra.Command {
	var why string
	cmd := &cobra.Command{
		Use: "snapshot VOLUME...", Short: "Take snapshots of volumes", Args: command.Args(1, -1), ValidArgsFunction: cli.Complete(-1, command.VolumeNames),
		Long: "Takes a snapshot of each volume and prints its name, VOLUME@SNAPSHOT. Replicas keep running during\n" +
			"the copy and are paused only while the last changes are copied. The snapshot is crash-consistent, so\n" +
			"databases recover from it as from a power cut. On btrfs and XFS it shares blocks with the volume.",
		Example: "  holdfast volume snapshot shop_data --why 'before the migration'",
		RunE: func(cmd *cobra.Command, volumes []string) error {
			taken := []api.VolumeSnapshot{}
			for _, v := range volumes {
				s, err := cli.API().Snapshot(cmd.Context(), v, why)
				if err != nil {
					return err
				}
				taken = append(taken, s)
				if !cli.JSON {
					cli.Printf("%s@%s\n", s.Volume, s.ID)
				}
			}
			if cli.JSON {
				return cli.PrintJSON(taken)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&why, "why", "", "note to show in the snapshot list")
	return cmd
}

func snapshotsCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "snapshots [VOLUME]", Short: "List the snapshots", Args: command.Args(0, 1), ValidArgsFunction: cli.Complete(1, command.VolumeNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			all, err := cli.API().Snapshots(cmd.Context(), strings.Join(given, ""))
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(all)
			}
			named := cli.NodeNamer(cmd.Context())
			t := output.NewTable("SNAPSHOT", "SIZE", "AGE", "NODE", "REASON")
			for _, s := range all {
				t.AddRow(s.Volume+"@"+s.ID, output.Size(s.SizeBytes), output.Age(cli.Now(), s.Created), named.Replace(s.Node), s.Reason)
			}
			return t.Write(cli.Stdout)
		},
	}
}

func restoreCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "restore VOLUME[@SNAPSHOT]", Short: "Restore a volume from a snapshot, by default the newest",
		Args: command.Args(1, 1), ValidArgsFunction: cli.Complete(1, command.SnapshotNames),
		Long: "The volume must not be in use: scale its service to 0 first. The current contents are saved as a\n" +
			"snapshot, so you can undo the restore. A removed volume is recreated.",
		Example: "  holdfast scale db=0 && holdfast volume restore shop_data && holdfast scale db=1",
		RunE: func(cmd *cobra.Command, given []string) error {
			volume, id, _ := strings.Cut(given[0], "@")
			s, err := cli.API().Restore(cmd.Context(), volume, id)
			if err != nil {
				return err
			}
			return cli.PrintResult(s, "restored %s@%s\n", s.Volume, s.ID)
		},
	}
}

func exportCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "export VOLUME[@SNAPSHOT] [FILE]", Short: "Export a volume or a snapshot as a tar archive", Args: command.Args(1, 2),
		ValidArgsFunction: cli.Complete(1, command.SnapshotNames),
		Long:              "Preserves owners, attributes, links and devices. FILE - or none is standard output.",
		Example:           "  holdfast volume export shop_data | zstd > shop_data.tar.zst",
		RunE: func(cmd *cobra.Command, given []string) error {
			volume, id, _ := strings.Cut(given[0], "@")
			tar, err := cli.API().ExportVolume(cmd.Context(), volume, id)
			if err != nil {
				return err
			}
			defer tar.Close()
			if len(given) == 1 || given[1] == "-" {
				_, err := io.Copy(cli.Stdout, tar)
				return err
			}
			return command.CopyToFile(given[1], tar)
		},
	}
}
