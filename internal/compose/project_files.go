package compose

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/holdfast/holdfast/internal/bundle"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// CopyFiles replaces the read-only bind mounts of the project's files with copies that any node can mount. Large copies travel
// in images, which it returns as root file system tars by reference. If this machine is a node, what cannot be copied stays a
// bind mount, with a note. Otherwise it is returned as Problems.
func (p *Project) CopyFiles(onNode bool) (images map[string][]byte, _ error) {
	c := copier{Project: p, images: map[string][]byte{}, copies: map[string]fileCopy{}}
	var problems Problems
	for i := range p.Deployment.Services {
		s := &p.Deployment.Services[i]
		s.Mounts, s.Files = slices.Clone(s.Mounts), slices.Clip(s.Files) // a one-off shares them with its service
		service := s.Name
		if s.OneOff != nil {
			service = s.OneOff.Of
		}
		for j, m := range s.Mounts {
			if !p.Copies(m) {
				continue
			}
			made, err := c.copy(m.Source)
			if err == nil {
				s.Mounts[j] = holdfast.Mount{Type: "project", Source: made.image, Target: m.Target, ReadOnly: true}
				s.Files = append(s.Files, holdfast.FileMount{Name: made.Name, Digest: made.Digest, Secret: true, Target: m.Target, Archive: true})
				continue
			}
			n := p.NoteAt(service, "volumes", m.Target, fmt.Sprintf("%s cannot be copied to the nodes: %v", displayName(m.Source), err))
			if onNode || errors.Is(err, fs.ErrNotExist) && filepath.VolumeName(m.Source) == "" {
				n.Message += "; the service mounts that path of its node"
				p.Notes = append(p.Notes, n)
				continue
			}
			n.Message += "; put the files in the image or a volume, or mount the node's own path with x-holdfast: {copy: false}"
			problems = append(problems, n.Problem(holdfast.ErrInvalid))
		}
	}
	if problems != nil {
		return nil, problems
	}
	return c.images, nil
}

type copier struct {
	*Project
	images map[string][]byte
	copies map[string]fileCopy // by source
}

// fileCopy is a File that holds a bundle, or the key of the bundle in image.
type fileCopy struct {
	holdfast.File
	image string
}

// copy adds source to the deployment, once.
func (c copier) copy(source string) (made fileCopy, err error) {
	if made, ok := c.copies[source]; ok {
		return made, nil
	}
	if made.Data, err = bundle.Pack(c.Dir, source); err != nil {
		return made, err
	}
	if len(made.Data) > bundle.MaxInline {
		var rootfs []byte
		if rootfs, made.Data, err = bundle.Image(made.Data); err != nil {
			return made, err
		}
		made.image = fmt.Sprintf("%s%s/project-files:%.16x", localRepository, c.Name, sha256.Sum256(rootfs)) // tagged like a build
		c.images[made.image] = rootfs
	}
	made.Name = "project" + strings.ReplaceAll(filepath.ToSlash(strings.TrimPrefix(source, c.Dir)), "/", ".")
	made.App, made.Secret, made.Digest = c.Name, true, fmt.Sprintf("sha256:%x", sha256.Sum256(made.Data))
	c.copies[source], c.Deployment.Files = made, append(c.Deployment.Files, made.File)
	return made, nil
}

// Copies reports whether CopyFiles applies to m.
func (p *Project) Copies(m holdfast.Mount) bool {
	return m.Type == "bind" && m.ReadOnly && p.loaded.copies(m.Source)
}

// copies reports whether source is in the project, and changes only when the user edits it. Inactive services count too, so that
// the answer does not depend on which services are deployed.
func (l *loading) copies(source string) bool {
	if !inDir(l.dir, source) || filepath.Dir(l.dir) == l.dir {
		return false
	}
	overlaps := func(other string) bool { return inDir(other, source) || inDir(source, other) }
	for _, v := range l.project.Volumes {
		if overlaps(v.DriverOpts["device"]) {
			return false
		}
	}
	return !slices.ContainsFunc(l.allMounts(), func(v types.ServiceVolumeConfig) bool {
		return v.Type == "bind" && v.Source != "/" && (!v.ReadOnly && overlaps(v.Source) || v.Source == source && needsNodePath(v))
	})
}

// allMounts returns the mounts of all services and jobs, active or not.
func (l *loading) allMounts() []types.ServiceVolumeConfig {
	var mounts []types.ServiceVolumeConfig
	for _, services := range []types.Services{l.project.Services, l.project.DisabledServices} {
		for _, s := range services {
			mounts = append(mounts, s.Volumes...)
		}
	}
	for _, jobs := range []types.Jobs{l.project.Jobs, l.project.DisabledJobs} {
		for _, j := range jobs {
			mounts = append(mounts, j.Volumes...)
		}
	}
	return mounts
}

// NoCopy reports whether a mount of source has x-holdfast: {copy: false}.
func (p *Project) NoCopy(source string) bool {
	return slices.ContainsFunc(p.loaded.allMounts(), func(v types.ServiceVolumeConfig) bool { return v.Source == source && mountOption(v, "copy") == "false" })
}

func mountOption(v types.ServiceVolumeConfig, key string) string {
	x, _ := v.Extensions["x-holdfast"].(map[string]any)
	return fmt.Sprint(x[key])
}

// needsNodePath reports whether v has an option that a copy cannot honour.
func needsNodePath(v types.ServiceVolumeConfig) bool {
	return mountOption(v, "copy") == "false" || mountOption(v, "shared") == "true" ||
		v.Bind != nil && (v.Bind.Recursive == "writable" || v.Bind.Recursive == "disabled" || v.Bind.Propagation != "" && !strings.HasSuffix(v.Bind.Propagation, "private"))
}

// inDir reports whether name is dir or below it.
func inDir(dir, name string) bool {
	relative, err := filepath.Rel(dir, name)
	return err == nil && filepath.IsLocal(relative)
}
