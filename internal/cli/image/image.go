// Package image implements `holdfast image`, and the Compose commands build, pull, push and images.
package image

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast image`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	build := BuildCommand(cli)
	cli.AddProjectFlags(build)
	return command.Group("image", "Manage this node's images",
		listCommand(cli), pullImagesCommand(cli), importCommand(cli), build, tagCommand(cli), pruneCommand(cli),
		command.Remove(cli, "IMAGE", "Remove images that no release in the history needs", command.ImageNames, (*api.Client).RemoveImage),
	)
}

func listCommand(cli *command.CLI) *cobra.Command {
	var quiet bool
	cmd := command.List(cli, "List the images", (*api.Client).Images, func(images []api.Image) error {
		return listImages(cli, images, quiet)
	})
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	return cmd
}

func listImages(cli *command.CLI, images []api.Image, quiet bool) error {
	switch {
	case cli.JSON:
		return cli.PrintJSON(images)
	case quiet:
		for _, i := range images {
			cli.Printf("%s\n", i.Name)
		}
		return nil
	}
	return imageTable(cli, images).Write(cli.Stdout)
}

// imageRow is a replica's image as docker compose images would show it.
type imageRow struct {
	ID, ContainerName, Repository, Tag, Platform string
	Size                                         int64
	Created                                      time.Time
}

// ComposeListCommand returns the command `holdfast images`.
func ComposeListCommand(cli *command.CLI) *cobra.Command {
	var quiet bool
	var f command.Format
	cmd := &cobra.Command{
		Use: "images [SERVICE...]", Short: "List the images that services run",
		Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			services, err := cli.Services(cmd.Context(), names, nil)
			if err != nil {
				return err
			}
			images, rows, err := imagesOf(cmd.Context(), cli, services)
			switch {
			case err != nil:
				return err
			case f.IsCustom():
				return command.PrintRows(cli, f, true, rows)
			}
			return listImages(cli, images, quiet)
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	f.Register(cmd)
	return cmd
}

// imagesOf returns the services' distinct images, and a row for each replica that has not exited.
// For an image that is only on other nodes, only the name is known.
func imagesOf(ctx context.Context, cli *command.CLI, services []api.ServiceView) (images []api.Image, rows []imageRow, err error) {
	known := map[string]api.Image{}
	for _, s := range services {
		img, ok := known[s.Image]
		if !ok {
			img, err = cli.API().Image(ctx, s.Image)
			if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
				return nil, nil, err
			}
			img.Name, img.InUse = output.ShortImage(s.Image), true
			known[s.Image], images = img, append(images, img)
		}
		name, _, _ := strings.Cut(s.Image, "@")
		repo, tag := name, "latest"
		if i := strings.LastIndexByte(name, ':'); i > strings.LastIndexByte(name, '/') {
			repo, tag = name[:i], name[i+1:]
		}
		for _, r := range s.Replicas {
			if !r.Status.State.Ended() {
				rows = append(rows, imageRow{img.Digest, r.ID, repo, tag, img.Platform, img.SizeBytes, img.Created})
			}
		}
	}
	return images, rows, nil
}

func imageTable(cli *command.CLI, images []api.Image) *output.Table {
	t := output.NewTable("IMAGE", "DIGEST", "SIZE", "AGE", "PLATFORM", "IN USE")
	for _, i := range images {
		inUse := "no"
		if i.InUse {
			inUse = "yes"
		}
		t.AddRow(i.Name, output.ShortDigest(i.Digest), output.Size(i.SizeBytes), output.Age(cli.Now(), i.Created), i.Platform, inUse)
	}
	return t
}

func pullImagesCommand(cli *command.CLI) *cobra.Command {
	var missing bool
	cmd := &cobra.Command{
		Use: "pull IMAGE...", Short: "Pull images from their registries", Args: command.Args(1, -1),
		Example: "  holdfast image pull nginx:1.27",
		RunE: func(cmd *cobra.Command, refs []string) error {
			policy := "always"
			if missing {
				policy = "missing"
			}
			return pullEach(cmd.Context(), cli, "images", refs, policy)
		},
	}
	cmd.Flags().BoolVar(&missing, "missing", false, "pull only images that are missing")
	return cmd
}

// pullEach pulls images one at a time, shows progress under title, and prints the results.
func pullEach(ctx context.Context, cli *command.CLI, title string, refs []string, policy string) error {
	screen := cli.StartProgress(title)
	images := []api.Image{}
	for _, ref := range refs {
		img, err := cli.Deployer(screen).Pull(ctx, ref, policy)
		if err != nil {
			screen.Close()
			return err
		}
		images = append(images, img)
	}
	screen.Close()
	return printImages(cli, images)
}

func printImages(cli *command.CLI, images []api.Image) error {
	if cli.JSON {
		return cli.PrintJSON(images)
	}
	for _, i := range images {
		cli.Printf("%s\n", i.Pinned())
		for _, name := range i.Others {
			cli.Printf("%s\n", name)
		}
	}
	return nil
}

func importCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "import FILE [IMAGE]", Short: "Import an image from a tar archive: docker save, OCI layout or root file system", Args: command.Args(1, 2),
		Long: "Reads a plain or compressed tar archive. The image is named IMAGE, or keeps the name in the archive.\n" +
			"FILE - is standard input.",
		Example: "  docker save nginx:1.27 | holdfast image import -\n" +
			"  holdfast image import rootfs.tar.gz tools:1",
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := agentcmd.Ensure(cmd.Context(), cli); err != nil {
				return err
			}
			ref := ""
			if len(given) > 1 {
				ref = given[1]
			}
			in := cli.Stdin
			if given[0] != "-" {
				f, err := os.Open(given[0])
				if err != nil {
					return command.Usagef("import: %s", err)
				}
				defer f.Close()
				in = f
			}
			screen := cli.StartProgress("images")
			img, err := cli.Deployer(screen).Import(cmd.Context(), given[0], ref, in)
			screen.Close()
			if err != nil {
				return err
			}
			return printImages(cli, []api.Image{img})
		},
	}
}

func tagCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "tag IMAGE NAME", Short: "Add a name to an image", Args: command.Args(2, 2),
		ValidArgsFunction: cli.Complete(1, command.ImageNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := cli.API().Tag(cmd.Context(), given[0], given[1]); err != nil {
				return err
			}
			img, err := cli.API().Image(cmd.Context(), given[1])
			if err != nil {
				return err
			}
			return printImages(cli, []api.Image{img})
		},
	}
}
