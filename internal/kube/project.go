package kube

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Adapt prepares p for the engine. It replaces the bind mounts of the project's files with archives of them, and returns how the
// app will differ from its Compose file. Settings that the engine cannot run are returned as compose.Problems.
func Adapt(p *compose.Project) ([]compose.Note, error) {
	trees, err := projectFiles(p)
	if err != nil {
		return nil, err
	}
	var notes []compose.Note
	var problems compose.Problems
	// The members know the installation's settings and the images, and check again.
	for _, f := range render.Check(render.Input{App: p.Deployment, Project: trees, Engine: &render.Settings{}}) {
		if note := p.NoteAt(f.Service, f.Key, f.Item, f.Message); f.Severity != render.Note && !f.NeedsImage {
			problems = append(problems, note.Problem(holdfast.ErrUnsupported))
		} else if !f.NeedsImage {
			notes = append(notes, note)
		}
	}
	d := &p.Deployment
	for i := range d.Services {
		s := &d.Services[i]
		s.Mounts = slices.DeleteFunc(slices.Clone(s.Mounts), func(m holdfast.Mount) bool {
			tree, inProject := trees[m.Source]
			if m.Type != "bind" || m.Shared || !inProject {
				return false
			}
			data := tree.Archive()
			if len(data) > validate.MaxSecretBytes {
				problems = append(problems, p.NoteAt(s.Name, "volumes", m.Target, "its files are more than 500 KiB when compressed: copy them into the image").Problem(holdfast.ErrUnsupported))
			}
			file := holdfast.File{App: d.Name, Name: "project." + render.Label(s.Name+"-"+m.Target), Secret: true, Digest: fmt.Sprintf("sha256:%x", sha256.Sum256(data)), Data: data}
			d.Files = append(slices.Clip(d.Files), file)
			s.Files = append(slices.Clip(s.Files), holdfast.FileMount{Name: file.Name, Digest: file.Digest, Secret: true, Target: path.Clean(m.Target), Archive: true})
			return true
		})
	}
	if problems != nil {
		return nil, sortProblems(problems)
	}
	return compose.SortNotes(notes), nil
}

func sortProblems(problems compose.Problems) compose.Problems {
	slices.SortStableFunc(problems, func(a, b compose.Problem) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	return problems
}
