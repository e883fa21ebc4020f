package cli

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) imageCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "image", Short: "Manage this node's images", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	build := a.buildCommand()
	a.projectFlags(build)
	cmd.AddCommand(a.imageListCommand(), a.imagePullCommand(), a.imageImportCommand(), build, a.imageTagCommand(), a.imageRemoveCommand(), a.imagePruneCommand())
	return cmd
}

func (a *app) imageListCommand() *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the images", Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			images, err := a.api().Images(cmd.Context())
			if err != nil {
				return err
			}
			return a.listImages(images, quiet)
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	return cmd
}

func (a *app) listImages(images []api.Image, quiet bool) error {
	switch {
	case a.json:
		return a.printJSON(images)
	case quiet:
		for _, i := range images {
			a.printf("%s\n", i.Name)
		}
		return nil
	}
	return a.imageTable(images).write(a.Stdout)
}

// imageRow is a replica's image as docker compose images would show it.
type imageRow struct {
	ID, ContainerName, Repository, Tag, Platform string
	Size                                         int64
	Created                                      time.Time
}

func (a *app) imagesCommand() *cobra.Command {
	var quiet bool
	var f format
	cmd := &cobra.Command{
		Use: "images [SERVICE...]", Short: "List the images that services run",
		Args: args(0, -1), ValidArgsFunction: a.completeServices,
		RunE: func(cmd *cobra.Command, services []string) error {
			views, err := a.views(cmd.Context())
			if err == nil {
				views, err = onlyServices(views, services)
			}
			if err != nil {
				return err
			}
			images, rows, err := a.imagesOf(cmd.Context(), views)
			switch {
			case err != nil:
				return err
			case f.custom():
				return printRows(a, f, true, rows)
			}
			return a.listImages(images, quiet)
		},
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only names")
	f.register(cmd)
	return cmd
}

// imagesOf returns the services' distinct images, and a row for each replica that has not exited.
// For an image that is only on other nodes, only the name is known.
func (a *app) imagesOf(ctx context.Context, views []api.AppView) (images []api.Image, rows []imageRow, err error) {
	known := map[string]api.Image{}
	for _, v := range views {
		for _, s := range v.Services {
			img, ok := known[s.Image]
			if !ok {
				img, err = a.api().Image(ctx, s.Image)
				if err != nil && !errors.Is(err, holdfast.ErrNotFound) {
					return nil, nil, err
				}
				img.Name, img.InUse = shortImage(s.Image), true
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
	}
	return images, rows, nil
}

func (a *app) imageTable(images []api.Image) *table {
	t := newTable("IMAGE", "DIGEST", "SIZE", "AGE", "PLATFORM", "IN USE")
	for _, i := range images {
		inUse := "no"
		if i.InUse {
			inUse = "yes"
		}
		t.row(i.Name, shortDigest(i.Digest), size(i.SizeBytes), since(a.Now(), i.Created), i.Platform, inUse)
	}
	return t
}

func (a *app) imagePullCommand() *cobra.Command {
	var missing bool
	cmd := &cobra.Command{
		Use: "pull IMAGE...", Short: "Pull images from their registries", Args: args(1, -1),
		Example: "  holdfast image pull nginx:1.27",
		RunE: func(cmd *cobra.Command, refs []string) error {
			policy := "always"
			if missing {
				policy = "missing"
			}
			return a.pullEach(cmd.Context(), "images", refs, policy)
		},
	}
	cmd.Flags().BoolVar(&missing, "missing", false, "pull only images that are missing")
	return cmd
}

// pullEach pulls images one at a time, shows progress under title, and prints the results.
func (a *app) pullEach(ctx context.Context, title string, refs []string, policy string) error {
	screen := a.show(title)
	images := []api.Image{}
	for _, ref := range refs {
		img, err := a.deployer(screen).Pull(ctx, ref, policy)
		if err != nil {
			screen.close()
			return err
		}
		images = append(images, img)
	}
	screen.close()
	return a.printImages(images)
}

func (a *app) printImages(images []api.Image) error {
	if a.json {
		return a.printJSON(images)
	}
	for _, i := range images {
		a.printf("%s\n", i.Pinned())
		for _, name := range i.Others {
			a.printf("%s\n", name)
		}
	}
	return nil
}

func (a *app) imageImportCommand() *cobra.Command {
	return &cobra.Command{
		Use: "import FILE [IMAGE]", Short: "Import an image from a tar archive: docker save, OCI layout or root file system", Args: args(1, 2),
		Long: "Reads a plain or compressed tar archive. The image is named IMAGE, or keeps the name in the archive.\n" +
			"FILE - is standard input.",
		Example: "  docker save nginx:1.27 | holdfast image import -\n" +
			"  holdfast image import rootfs.tar.gz tools:1",
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := a.ensureAgent(cmd.Context()); err != nil {
				return err
			}
			ref := ""
			if len(given) > 1 {
				ref = given[1]
			}
			in := a.Stdin
			if given[0] != "-" {
				f, err := os.Open(given[0])
				if err != nil {
					return usage("import: %s", err)
				}
				defer f.Close()
				in = f
			}
			screen := a.show("images")
			img, err := a.deployer(screen).Import(cmd.Context(), given[0], ref, in)
			screen.close()
			if err != nil {
				return err
			}
			return a.printImages([]api.Image{img})
		},
	}
}

// buildFlags change how images are built.
type buildFlags struct {
	noCache, pull, push, quiet bool
	args                       []string
}

func (a *app) buildCommand() *cobra.Command {
	var f buildFlags
	cmd := &cobra.Command{
		Use: "build [SERVICE...]", Short: "Build the images of the Compose file", Args: args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error {
			p, err := a.project(cmd.Context(), services)
			if err != nil {
				return err
			}
			if err := f.apply(a, p); err != nil {
				return err
			}
			if err := a.ensureAgent(cmd.Context()); err != nil {
				return err
			}
			a.quiet = a.quiet || f.quiet
			if err := a.buildAll(cmd.Context(), p, deploy.Options{Rebuild: f.noCache || f.pull}); err != nil || !f.push {
				return err
			}
			return a.pushAll(cmd.Context(), p, false)
		},
	}
	fl := cmd.Flags()
	fl.BoolVar(&f.noCache, "no-cache", false, "rebuild everything, even if the inputs are unchanged")
	fl.BoolVar(&f.pull, "pull", false, "pull newer base images")
	fl.StringArrayVar(&f.args, "build-arg", nil, "NAME=VALUE for a Dockerfile ARG, or NAME to pass through; repeat for several")
	fl.BoolVar(&f.push, "push", false, "push the images after building")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "print only the images")
	noopFlags(cmd, "with-dependencies")
	return cmd
}

// apply applies the flags to the project's Dockerfile builds.
func (f *buildFlags) apply(a *app, p *compose.Project) error {
	args, err := a.variables("--build-arg", f.args)
	if err != nil {
		return err
	}
	for service, src := range p.Sources {
		if src.Build == nil {
			continue
		}
		b := *src.Build
		b.NoCache, b.Pull, b.Args = b.NoCache || f.noCache, b.Pull || f.pull, maps.Clone(b.Args)
		for _, arg := range args {
			if b.Args == nil {
				b.Args = map[string]string{}
			}
			name, value, _ := strings.Cut(arg, "=")
			b.Args[name] = value
		}
		src.Build = &b
		p.Sources[service] = src
	}
	return nil
}

func (a *app) buildAll(ctx context.Context, p *compose.Project, opt deploy.Options) error {
	if len(p.Sources) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "no service of %s has a build section: all images come from registries", p.Name)
	}
	screen := a.show(p.Name)
	refs := map[string]string{}
	for _, service := range slices.Sorted(maps.Keys(p.Sources)) {
		ref, err := a.deployer(screen).Build(ctx, service, p.Sources[service], opt)
		if err != nil {
			screen.close()
			return err
		}
		refs[service] = ref
	}
	screen.close()
	if a.json {
		return a.printJSON(refs)
	}
	for _, service := range slices.Sorted(maps.Keys(refs)) {
		a.printf("%s\n", refs[service])
	}
	return nil
}

func (a *app) pushCommand() *cobra.Command {
	var deps, lenient, quiet bool
	cmd := &cobra.Command{
		Use: "push [SERVICE...]", Short: "Push built images to the registries named in image:",
		Long: "Use this to share images outside the cluster. Nodes fetch images from each other and need no\n" +
			"registry.",
		Args: args(0, -1), ValidArgsFunction: a.completeServices,
		RunE: func(cmd *cobra.Command, services []string) error {
			a.quiet = a.quiet || quiet
			p, err := a.project(cmd.Context(), services)
			if err != nil {
				return err
			}
			if !deps && len(services) > 0 {
				maps.DeleteFunc(p.Sources, func(s string, _ holdfast.ImageSource) bool { return !slices.Contains(services, s) })
			}
			return a.pushAll(cmd.Context(), p, lenient)
		},
	}
	fl := cmd.Flags()
	fl.BoolVar(&deps, "include-deps", false, "also push the images of dependencies")
	fl.BoolVar(&lenient, "ignore-push-failures", false, "continue when a push fails")
	fl.BoolVarP(&quiet, "quiet", "q", false, "do not show progress")
	return cmd
}

// pushAll pushes each service's latest build under those of its names that include a registry.
func (a *app) pushAll(ctx context.Context, p *compose.Project, lenient bool) error {
	var refs []string
	for _, service := range slices.Sorted(maps.Keys(p.Sources)) {
		src := p.Sources[service]
		for _, name := range src.Names() {
			if !strings.HasPrefix(name, image.LocalHost+"/") && !slices.Contains(refs, name) {
				refs = append(refs, name)
			}
		}
	}
	if len(refs) == 0 {
		return holdfast.Errorf(holdfast.ErrNotFound, "nothing to push: no service of %s has both a build section and an image: that names a registry", p.Name)
	}
	screen := a.show(p.Name)
	defer screen.close()
	for _, ref := range refs {
		if err := a.deployer(screen).Push(ctx, ref); err != nil && !lenient {
			return err
		}
	}
	return nil
}

func (a *app) imageTagCommand() *cobra.Command {
	return &cobra.Command{
		Use: "tag IMAGE NAME", Short: "Add a name to an image", Args: args(2, 2),
		ValidArgsFunction: a.complete(1, a.imageNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := a.api().Tag(cmd.Context(), given[0], given[1]); err != nil {
				return err
			}
			img, err := a.api().Image(cmd.Context(), given[1])
			if err != nil {
				return err
			}
			return a.printImages([]api.Image{img})
		},
	}
}

func (a *app) imageRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use: "rm IMAGE...", Aliases: []string{"remove"}, Short: "Remove images that no release in the history needs",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.imageNames),
		RunE: func(cmd *cobra.Command, refs []string) error {
			return a.removeEach(refs, func(ref string) error { return a.api().RemoveImage(cmd.Context(), ref) })
		},
	}
}

// removeEach removes names one by one and prints those that are gone.
func (a *app) removeEach(names []string, remove func(string) error) error {
	for i, n := range names {
		if err := remove(n); err != nil {
			if a.json && i > 0 {
				a.note("removed: %s", strings.Join(names[:i], ", "))
			}
			return err
		}
		if !a.json {
			a.printf("removed %s\n", n)
		}
	}
	if a.json {
		return a.printJSON(map[string][]string{"removed": names})
	}
	return nil
}

func (a *app) printPruned(p api.Pruned, noun string, err error) error {
	if err != nil {
		return err
	}
	if a.json {
		return a.printJSON(p)
	}
	for _, n := range p.Removed {
		a.printf("removed %s\n", n)
	}
	a.printf("removed %s, %s freed\n", plural(len(p.Removed), noun), size(p.FreedBytes))
	return nil
}
