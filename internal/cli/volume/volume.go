// Package volume implements `holdfast volume`, and the Compose command volumes.
package volume

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// Command returns the command `holdfast volume`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("volume", "Manage volumes and their snapshots",
		listCommand(cli), moveCommand(cli), recoverCommand(cli), snapshotCommand(cli), snapshotsCommand(cli), restoreCommand(cli), exportCommand(cli), importCommand(cli), createCommand(cli),
		command.Inspect(cli, "VOLUME", "Print details of volumes as JSON", command.VolumeNames, (*api.Client).Volume),
		command.Remove(cli, "VOLUME[@SNAPSHOT]", "Delete unused volumes and their data, or snapshots", command.SnapshotNames, remove),
		pruneCommand(cli),
	)
}

// remove deletes a volume, or VOLUME@SNAPSHOT.
func remove(c *api.Client, ctx context.Context, name string) error {
	if volume, snapshot, ok := strings.Cut(name, "@"); ok {
		return c.RemoveSnapshot(ctx, volume, snapshot)
	}
	return c.RemoveVolume(ctx, name)
}

func listCommand(cli *command.CLI) *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the volumes", Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			volumes, err := cli.API().Volumes(cmd.Context())
			if err != nil {
				return err
			}
			return listVolumes(cmd.Context(), cli, volumes, quiet)
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	return cmd
}

// volumeRow is a volume as docker compose volumes would show it.
type volumeRow struct{ Driver, Mountpoint, Name, Scope string }

// ComposeListCommand returns the command `holdfast volumes`.
func ComposeListCommand(cli *command.CLI) *cobra.Command {
	var quiet bool
	var f command.Format
	cmd := &cobra.Command{
		Use: "volumes [SERVICE...]", Short: "List the app's volumes, or those that services use",
		Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: cli.InApp(func(ctx context.Context, name string, services []string) error {
			volumes, err := volumesOf(ctx, cli, name, services)
			switch {
			case err != nil:
				return err
			case !f.IsCustom():
				return listVolumes(ctx, cli, volumes, quiet)
			}
			var rows []volumeRow
			for _, v := range volumes {
				rows = append(rows, volumeRow{cmp.Or(v.Driver, "local"), v.Path, v.Name, "local"})
			}
			return command.PrintRows(cli, f, false, rows)
		}),
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	f.Register(cmd)
	return cmd
}

// volumesOf returns the volumes of an app, or those of them that replicas of services use.
func volumesOf(ctx context.Context, cli *command.CLI, app string, services []string) ([]api.VolumeInfo, error) {
	v, err := cli.API().App(ctx, app)
	if err != nil {
		return nil, err
	}
	views, err := command.OnlyServices([]api.AppView{v}, services)
	if err != nil {
		return nil, err
	}
	replicas := map[string]bool{}
	for _, s := range views[0].Services {
		for _, r := range s.Replicas {
			replicas[r.ID] = true
		}
	}
	all, err := cli.API().Volumes(ctx)
	return slices.DeleteFunc(all, func(v api.VolumeInfo) bool {
		used := slices.ContainsFunc(v.UsedBy, func(id string) bool { return replicas[id] })
		return !used && (v.App != app || len(services) > 0)
	}), err
}

func listVolumes(ctx context.Context, cli *command.CLI, volumes []api.VolumeInfo, quiet bool) error {
	if cli.JSON {
		return cli.PrintJSON(volumes)
	}
	named := cli.NodeNamer(ctx)
	t := output.NewTable("VOLUME", "APP", "SIZE", "AGE", "SNAPSHOT", "COPY", "NODE", "USED BY")
	for _, v := range volumes {
		if quiet {
			cli.Printf("%s\n", v.Name)
		}
		bytes := output.Size(v.SizeBytes)
		if v.Unavailable != "" {
			bytes = ""
		}
		t.AddRow(v.Name, v.App, bytes, output.Age(cli.Now(), v.Created), output.Age(cli.Now(), newestSnapshot(&v)), named.Replace(newestCopies(cli, &v)), named.Replace(v.Node), strings.Join(v.UsedBy, ", "))
	}
	if quiet {
		return nil
	}
	if err := t.Write(cli.Stdout); err != nil {
		return err
	}
	if err := listReplication(cli, volumes); err != nil {
		return err
	}
	for _, line := range volumeNotes(volumes) {
		cli.Printf("%s\n", named.Replace(line))
	}
	return nil
}

// listReplication prints a table of the replicated volumes, if there are any.
func listReplication(cli *command.CLI, volumes []api.VolumeInfo) error {
	volumes = slices.DeleteFunc(slices.Clone(volumes), func(v api.VolumeInfo) bool { return v.Replication == nil })
	if len(volumes) == 0 {
		return nil
	}
	t := output.NewTable("REPLICATED", "USED", "COPIES", "PROTECTED")
	for _, v := range slices.CompactFunc(volumes, func(a, b api.VolumeInfo) bool { return a.Name == b.Name }) {
		t.AddRow(replicationRow(v.Name, v.Replication)...)
	}
	cli.Printf("\n")
	return t.Write(cli.Stdout)
}

func replicationRow(name string, r *api.VolumeReplication) []string {
	var copies []string
	for _, c := range r.Copies {
		text := c.Node + " " + cmp.Or(string(c.State), "down")
		if c.LagBytes != nil && *c.LagBytes > 0 {
			text += " (" + output.Size(*c.LagBytes) + " left)"
		}
		copies = append(copies, text)
	}
	protected := "yes"
	if !r.Protected {
		protected = "no: " + r.Reason
	}
	return []string{name, output.Size(r.UsedBytes) + " of " + output.Size(cmp.Or(r.UsableBytes, r.Size)), strings.Join(copies, ", "), protected}
}

func newestSnapshot(v *api.VolumeInfo) time.Time {
	at := v.Snapshot
	for _, b := range v.Backups {
		if b.From == v.Node && b.Taken.After(at) {
			at = b.Taken
		}
	}
	return at
}

// newestCopies describes the age and location of a volume's newest snapshot copies on other nodes.
func newestCopies(cli *command.CLI, v *api.VolumeInfo) string {
	var out []string
	if v.Replication != nil {
		out = append(out, "replicated")
	}
	for _, b := range v.Backups {
		if b.Node != v.Node && b.Snapshot != "" {
			out = append(out, output.Age(cli.Now(), b.Taken)+" on "+b.Node)
		}
	}
	if len(out) == 0 && v.Policy != nil && v.Policy.Copies > 0 {
		return "none yet"
	}
	return strings.Join(out, ", ")
}

// volumeNotes describes the volumes that need attention.
func volumeNotes(volumes []api.VolumeInfo) []string {
	var out []string
	for _, v := range volumes {
		if v.Move != nil && v.Move.Volumes[0] == v.Name {
			out = append(out, moveText(*v.Move))
		}
		if v.Damage != "" {
			out = append(out, v.Name+": "+v.Damage)
		}
		if v.Replication != nil {
			for _, p := range v.Replication.Problems {
				out = append(out, strings.TrimSuffix(p.What+"; "+p.Advice, "; see holdfast volume ls"))
			}
		} else if v.Unavailable != "" {
			out = append(out, v.Name+": "+v.Unavailable+" (holdfast volume recover "+v.Name+" --dry-run shows what can be recovered)")
		}
		for _, b := range v.Backups {
			if b.Failed != "" {
				out = append(out, v.Name+": no new snapshot on node "+b.Node+": "+b.Failed)
			}
		}
	}
	if len(out) > 0 {
		out = append([]string{""}, out...)
	}
	return out
}

func recoverCommand(cli *command.CLI) *cobra.Command {
	var r api.RecoverRequest
	var dryRun bool
	cmd := &cobra.Command{
		Use: "recover VOLUME", Short: "Recover a volume that is missing, or whose node is lost, from its newest copy",
		Args: command.Args(1, 1), ValidArgsFunction: cli.Complete(1, command.VolumeNames),
		Long: "Writes made after the copy was taken are lost; --dry-run shows when that was. A dead node may only\n" +
			"be partitioned and still writing, so remove it first with holdfast node rm. If it rejoins, its old\n" +
			"data is kept there as a snapshot.\n\n" +
			"A replicated volume fails over by itself. If it cannot, --on NODE forces the promotion of the copy on\n" +
			"that node, which loses the writes that this copy lacks.",
		Example: "  holdfast volume recover shop_data --dry-run\n" +
			"  holdfast volume recover shop_data --on three",
		RunE: func(cmd *cobra.Command, given []string) error {
			changes, err := cli.API().RecoverVolume(cmd.Context(), given[0], r, dryRun)
			if err != nil {
				return err
			}
			return cli.PrintChanges(cmd.Context(), changes, "Nothing to recover.")
		},
	}
	f := cmd.Flags()
	f.StringVar(&r.On, "on", "", "node to recover on (default: the one with the newest copy)")
	f.BoolVar(&r.Empty, "empty", false, "start with an empty volume when there is no copy; needs --on")
	f.BoolVar(&dryRun, "dry-run", false, "print the planned changes and the data loss without applying them")
	_ = cmd.RegisterFlagCompletionFunc("on", cli.Complete(-1, command.NodeNames)) // the flag exists
	return cmd
}
