package volume

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func createCommand(cli *command.CLI) *cobra.Command {
	var v holdfast.Volume
	cmd := &cobra.Command{
		Use: "create VOLUME", Short: "Create an empty volume that apps can use as external", Args: command.Args(1, 1),
		Long: "An existing volume of that name is left unchanged.",
		Example: "  holdfast volume create shared\n" +
			"  holdfast volume create -o type=nfs -o o=addr=nas.lan,rw -o device=:/films films",
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			v.Name = given[0]
			made, err := cli.API().CreateVolume(cmd.Context(), v)
			if err != nil {
				return err
			}
			return cli.PrintResult(made, "%s\n", made.Name)
		},
	}
	f := cmd.Flags()
	f.StringVarP(&v.Driver, "driver", "d", "local", "driver; local is the only one")
	f.StringToStringVarP(&v.DriverOpts, "opt", "o", nil, "driver option: type, o or device, as for mount")
	f.StringToStringVar(&v.Labels, "label", nil, "label, KEY=VALUE")
	return cmd
}

func importCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "import VOLUME [DIR|FILE]", Short: "Create a volume from a directory or a tar archive", Args: command.Args(1, 2),
		Long: "The volume must not exist yet. FILE - or none reads a tar archive from standard input. Owners,\n" +
			"modes, extended attributes, links and sparse files are preserved. Do not write to the directory\n" +
			"during the import.",
		Example: "  holdfast volume import shop_data /var/lib/docker/volumes/shop_data/_data\n" +
			"  holdfast volume import shop_data shop_data.tar",
		RunE: func(cmd *cobra.Command, given []string) error {
			from := "-"
			if len(given) == 2 {
				from = given[1]
			}
			in, err := openData(cmd.Context(), cli, from)
			if err != nil {
				return err
			}
			defer in.Close()
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			v, err := cli.API().ImportVolume(cmd.Context(), given[0], in)
			if err != nil {
				return err
			}
			return cli.PrintResult(v, "imported %s, %s\n", v.Name, output.Size(v.SizeBytes))
		},
	}
}

// openData returns a tar of what is at path: a directory, a tar, or for - standard input.
func openData(ctx context.Context, cli *command.CLI, path string) (io.ReadCloser, error) {
	if path == "-" {
		return io.NopCloser(cli.Stdin), nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, command.Usagef("import: %s", err)
	}
	info, err := f.Stat()
	if err != nil || !info.IsDir() {
		return f, err
	}
	defer f.Close()
	names, err := f.Readdirnames(-1)
	if err != nil {
		return nil, command.Usagef("import: %s", err)
	}
	if names = slices.DeleteFunc(names, func(n string) bool { return n == "opts.json" }); slices.Equal(names, []string{"_data"}) {
		return nil, command.Usagef("import: %s is where Docker keeps a volume; the volume's data is in %s", path, filepath.Join(path, "_data"))
	}
	r, w := io.Pipe()
	go func() { w.CloseWithError(packVolume(ctx, path, w)) }()
	return r, nil
}
