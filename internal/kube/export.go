package kube

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ExportOptions configures Export.
type ExportOptions struct {
	render.Options
	ImageOptions
	// SkipUnsupported turns the settings that the manifests lack from errors into warnings.
	SkipUnsupported bool
	// Output is the absolute path of the file that the manifests are for, or "". No service may mount it.
	Output string
}

// Exported is an app's manifests, and how they differ from its Compose file.
type Exported struct {
	Manifests       []byte // a YAML stream, which contains the app's secrets
	Warnings, Notes []compose.Note
}

// Export translates p, and publishes its built images. Settings that prevent that are returned as compose.Problems, before
// anything is published.
func Export(ctx context.Context, p *compose.Project, opt ExportOptions) (Exported, error) {
	files, err := projectFiles(p)
	if err != nil {
		return Exported{}, err
	}
	for source := range files {
		if relative, err := filepath.Rel(source, opt.Output); err == nil && filepath.IsLocal(relative) {
			return Exported{}, holdfast.Errorf(holdfast.ErrInvalid, "--output: a service mounts %s, so the next export would give it all secrets: write the file elsewhere", source)
		}
	}
	images, err := resolveImages(ctx, p, opt.ImageOptions)
	if err != nil {
		return Exported{}, err
	}
	defer images.close()
	objects, findings := render.Render(render.Input{Options: opt.Options, App: images.app, Images: images.known, Project: files})

	var out Exported
	var problems compose.Problems
	for _, f := range findings {
		switch note := p.NoteAt(f.Service, f.Key, f.Item, f.Message); {
		case f.Severity == render.Note:
			out.Notes = append(out.Notes, note)
		case f.Severity == render.Unsupported && opt.SkipUnsupported:
			out.Warnings = append(out.Warnings, note)
		default:
			problems = append(problems, note.Problem(holdfast.ErrUnsupported))
		}
	}
	if problems != nil {
		problems = sortProblems(problems)
		if !slices.ContainsFunc(findings, func(f render.Finding) bool { return f.Severity == render.Invalid }) {
			problems = append(problems, compose.Problem{Reason: "to export the app without these settings, add --skip-unsupported", Kind: holdfast.ErrUnsupported})
		}
		return Exported{}, problems
	}
	out.Notes = compose.SortNotes(out.Notes)
	if out.Manifests, err = render.YAML(objects); err != nil {
		return Exported{}, err
	}
	return out, images.publish(ctx)
}

// projectFiles reads the sources of the bind mounts that are in the project's directory.
func projectFiles(p *compose.Project) (map[string]render.Tree, error) {
	trees := map[string]render.Tree{}
	for _, s := range p.Deployment.Services {
		for _, m := range s.Mounts {
			relative, err := filepath.Rel(p.Dir, m.Source)
			if m.Type != "bind" || m.Shared || p.NoCopy(m.Source) || err != nil || !filepath.IsLocal(relative) {
				continue
			}
			if trees[m.Source], err = readTree(p.Dir, filepath.ToSlash(relative)); err != nil {
				return nil, fmt.Errorf("service %s: read %s: %w", s.Name, m.Source, err)
			}
		}
	}
	return trees, nil
}

// maxFiles limits a tree, because each file is an entry in the pod's spec.
const maxFiles = 500

// readTree reads the file or directory name below dir. Symbolic links cannot lead out of dir, so that a project cannot copy
// other files of the user into its manifests.
func readTree(dir, name string) (tree render.Tree, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return tree, err
	}
	defer root.Close()
	size := int64(0)
	err = fs.WalkDir(root.FS(), name, func(at string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			return nil
		}
		if err != nil && entry != nil {
			return err
		}
		info, err := root.Stat(at)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			tree.Problem = at + " does not exist"
		case err != nil || !info.Mode().IsRegular():
			tree.Problem = at + " is not a regular file in the project"
		case size+info.Size() > render.MaxTreeBytes || len(tree.Files) == maxFiles:
			tree.Problem = fmt.Sprintf("%s is more than the 1 MiB and %d files that a ConfigMap can hold", name, maxFiles)
		default:
			f := render.File{Path: strings.TrimPrefix(at, name+"/"), Mode: info.Mode().Perm()}
			if at == name {
				f.Path = ""
			}
			f.Data, err = root.ReadFile(at)
			size, tree.Files = size+info.Size(), append(tree.Files, f)
			return err
		}
		return fs.SkipAll
	})
	return tree, err
}
