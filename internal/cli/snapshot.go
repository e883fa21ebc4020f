package cli

import (
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
)

func (a *app) snapshotCommand() *cobra.Command {
	var why string
	cmd := &cobra.Command{
		Use: "snapshot VOLUME...", Short: "Take snapshots of volumes", Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.volumeNames),
		Long: "Takes a snapshot of each volume and prints its name, VOLUME@SNAPSHOT. Replicas keep running during\n" +
			"the copy and are paused only while the last changes are copied. The snapshot is crash-consistent, so\n" +
			"databases recover from it as from a power cut. On btrfs and XFS it shares blocks with the volume.",
		Example: "  holdfast volume snapshot shop_data --why 'before the migration'",
		RunE: func(cmd *cobra.Command, volumes []string) error {
			taken := []api.VolumeSnapshot{}
			for _, v := range volumes {
				s, err := a.api().Snapshot(cmd.Context(), v, why)
				if err != nil {
					return err
				}
				taken = append(taken, s)
				if !a.json {
					a.printf("%s@%s\n", s.Volume, s.ID)
				}
			}
			if a.json {
				return a.printJSON(taken)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&why, "why", "", "note to show in the snapshot list")
	return cmd
}

func (a *app) snapshotsCommand() *cobra.Command {
	return &cobra.Command{
		Use: "snapshots [VOLUME]", Short: "List the snapshots", Args: args(0, 1), ValidArgsFunction: a.complete(1, a.volumeNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			all, err := a.api().Snapshots(cmd.Context(), strings.Join(given, ""))
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(all)
			}
			named := a.nodeNames(cmd.Context())
			t := newTable("SNAPSHOT", "SIZE", "AGE", "NODE", "REASON")
			for _, s := range all {
				t.row(s.Volume+"@"+s.ID, size(s.SizeBytes), since(a.Now(), s.Created), named.Replace(s.Node), s.Reason)
			}
			return t.write(a.Stdout)
		},
	}
}

func (a *app) restoreCommand() *cobra.Command {
	return &cobra.Command{
		Use: "restore VOLUME[@SNAPSHOT]", Short: "Restore a volume from a snapshot, by default the newest",
		Args: args(1, 1), ValidArgsFunction: a.complete(1, a.snapshotNames),
		Long: "The volume must not be in use: scale its service to 0 first. The current contents are saved as a\n" +
			"snapshot, so you can undo the restore. A removed volume is recreated.",
		Example: "  holdfast scale db=0 && holdfast volume restore shop_data && holdfast scale db=1",
		RunE: func(cmd *cobra.Command, given []string) error {
			volume, id, _ := strings.Cut(given[0], "@")
			s, err := a.api().Restore(cmd.Context(), volume, id)
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(s)
			}
			a.printf("restored %s@%s\n", s.Volume, s.ID)
			return nil
		},
	}
}

func (a *app) exportCommand() *cobra.Command {
	return &cobra.Command{
		Use: "export VOLUME[@SNAPSHOT] [FILE]", Short: "Export a volume or a snapshot as a tar archive", Args: args(1, 2),
		ValidArgsFunction: a.complete(1, a.snapshotNames),
		Long:              "Preserves owners, attributes, links and devices. FILE - or none is standard output.",
		Example:           "  holdfast volume export shop_data | zstd > shop_data.tar.zst",
		RunE: func(cmd *cobra.Command, given []string) error {
			volume, id, _ := strings.Cut(given[0], "@")
			tar, err := a.api().ExportVolume(cmd.Context(), volume, id)
			if err != nil {
				return err
			}
			defer tar.Close()
			if len(given) == 1 || given[1] == "-" {
				_, err := io.Copy(a.Stdout, tar)
				return err
			}
			return writeFileAtomic(given[1], tar)
		},
	}
}

// writeFileAtomic writes r to a file that only its owner can read. On error it leaves no partial file.
func writeFileAtomic(file string, r io.Reader) error {
	f, err := os.OpenFile(file+".part", os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return usage("export: %s", err)
	}
	_, err = io.Copy(f, r)
	if closing := f.Close(); err == nil {
		err = closing
	}
	if err == nil {
		err = durable.Rename(f.Name(), file)
	}
	if err != nil {
		os.Remove(f.Name()) //nolint:errcheck // the first error is told
	}
	return err
}
