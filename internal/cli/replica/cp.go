package replica

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/archive"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// CpCommand returns the command `holdfast cp`.
func CpCommand(cli *command.CLI) *cobra.Command {
	var index int
	cmd := &cobra.Command{
		Use:   "cp SOURCE TARGET",
		Short: "Copy files to or from a replica",
		Long: "One argument is REPLICA:PATH, where REPLICA may also be SERVICE or SERVICE.SLOT. The other is a\n" +
			"local path, or - for a tar archive on standard input or output. As with cp, the source is copied\n" +
			"into a target that is a directory.",
		Example: "  holdfast cp index.html web.1:/var/www/html/\n" +
			"  holdfast cp db:/var/lib/postgresql/data/postgresql.conf .\n" +
			"  holdfast cp web:/etc/nginx - | tar t",
		Args: command.Args(2, 2),
		RunE: func(cmd *cobra.Command, given []string) error {
			from, to := parseLocation(given[0]), parseLocation(given[1])
			switch {
			case from.replica != "" && to.replica != "":
				return command.Usagef("cannot copy between replicas: copy to a local file first, or pipe one cp into another with -")
			case from.replica == "" && to.replica == "":
				return command.Usagef("neither %q nor %q is in a replica: want REPLICA:PATH on one side", given[0], given[1])
			case to.replica != "":
				to.replica = atIndex(to.replica, index)
				return copyIn(cmd.Context(), cli, from.path, to)
			}
			from.replica = atIndex(from.replica, index)
			return copyOut(cmd.Context(), cli, from, to.path)
		},
	}
	indexFlag(cmd, &index)
	command.NoopFlags(cmd, "a|archive")
	return cmd
}

// location is the source or destination of a copy. replica is "" for a local path.
type location struct{ replica, path string }

// parseLocation parses REPLICA:PATH. A local path that contains a colon must start with ./ or /, or
// on Windows with a drive letter.
func parseLocation(text string) location {
	before, after, ok := strings.Cut(text, ":")
	if !ok || before == "" || strings.Contains(filepath.ToSlash(before), "/") || filepath.VolumeName(text) != "" {
		return location{path: text}
	}
	if !strings.HasPrefix(after, "/") {
		after = "/" + after
	}
	return location{before, after}
}

// copyOut copies from a replica. If target is a directory or ends in a slash, the source is copied
// into it.
func copyOut(ctx context.Context, cli *command.CLI, from location, target string) error {
	r, err := Resolve(ctx, cli, from.replica)
	if err != nil {
		return err
	}
	in, err := cli.API().CopyFrom(ctx, r.ID, from.path)
	if err != nil {
		return err
	}
	defer in.Close()
	if target == "-" {
		_, err := io.Copy(cli.Stdout, in)
		return err
	}
	dir, name := target, strings.TrimPrefix(path.Base(path.Clean(from.path)), "/") // on Kubernetes the container writes the names
	if info, err := os.Stat(target); err != nil || !info.IsDir() {
		if strings.HasSuffix(filepath.ToSlash(target), "/") {
			return command.Usagef("%s is not a local directory", target)
		}
		if info, err := os.Lstat(target); err == nil && !info.Mode().IsRegular() {
			return copyToSpecialFile(in, target, info.Mode())
		}
		dir, name = filepath.Split(target)
	}
	return archive.Unpack(in, cmp.Or(dir, "."), name)
}

// copyToSpecialFile writes the file in a tar into a FIFO or a device. It refuses a symbolic link, because an earlier copy from the
// replica may have created it.
func copyToSpecialFile(in io.Reader, target string, mode os.FileMode) error {
	if mode&os.ModeSymlink != 0 {
		return command.Usagef("%s is a symbolic link: name its target, or remove it", target)
	}
	content, err := archive.SingleFile(in)
	if err != nil {
		return err
	}
	return command.CopyToFile(target, content)
}

// copyIn copies into a replica.
func copyIn(ctx context.Context, cli *command.CLI, source string, to location) error {
	r, err := Resolve(ctx, cli, to.replica)
	if err != nil {
		return err
	}
	if source == "-" {
		return cli.API().CopyTo(ctx, r.ID, to.path, cli.Stdin)
	}
	info, err := os.Lstat(source)
	if err != nil {
		return command.Usagef("copy: %s", err)
	}
	dir, name := to.path, info.Name()
	isDir, err := remoteDir(ctx, cli, r.ID, to.path)
	if err != nil {
		return err
	}
	if !isDir {
		if strings.HasSuffix(to.path, "/") {
			return command.Usagef("%s is not a directory in %s", to.path, r.ID)
		}
		dir, name = path.Split(to.path)
	}
	out, w := io.Pipe()
	go func() { w.CloseWithError(archive.Pack(w, source, name)) }()
	return cli.API().CopyTo(ctx, r.ID, dir, out)
}

// remoteDir reports whether path is a directory in the replica, by reading the first entry of its
// tar stream.
func remoteDir(ctx context.Context, cli *command.CLI, replica, path string) (bool, error) {
	in, err := cli.API().CopyFrom(ctx, replica, path)
	if errors.Is(err, holdfast.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer in.Close()
	h, err := tar.NewReader(in).Next()
	if err != nil {
		return false, holdfast.Errorf(holdfast.ErrUnavailable, "stat %s in %s: %w", path, replica, err)
	}
	return h.Typeflag == tar.TypeDir, nil
}
