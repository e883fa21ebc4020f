package compose

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/go-units"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) mounts() {
	add := func(where []any, m holdfast.Mount) {
		validate.Mount(e.rules(where...), m, e.spec.Mounts, e.spec.Isolation)
		e.spec.Mounts = append(e.spec.Mounts, m)
	}
	for i, v := range e.c.Volumes {
		add(at("volumes", i), e.mount(at("volumes", i), v))
	}
	for i, text := range e.c.Tmpfs {
		add(at("tmpfs", i), e.tmpfs(at("tmpfs", i), text))
	}
	for i, from := range e.c.VolumesFrom {
		e.mountsFrom(at("volumes_from", i), from)
	}
	slices.SortStableFunc(e.spec.Mounts, func(a, b holdfast.Mount) int { return strings.Compare(a.Target, b.Target) })
}

// mount turns one item of volumes, in either form, into a Mount.
func (e *entry) mount(where []any, v types.ServiceVolumeConfig) holdfast.Mount {
	m := holdfast.Mount{Type: v.Type, Source: v.Source, Target: cleanPath(v.Target), ReadOnly: v.ReadOnly}
	switch v.Type {
	case "volume":
		e.volumeMount(where, v, &m)
	case "bind":
		e.bindMount(where, v, &m)
	case "tmpfs":
		if v.Tmpfs != nil {
			m.SizeBytes, m.FileMode = int64(v.Tmpfs.Size), v.Tmpfs.Mode
		}
	case "image":
		m.ReadOnly = true
		if v.Image != nil {
			m.Subpath = cleanPath(v.Image.SubPath)
		}
	}
	for _, o := range []struct {
		key, kind string
		set       bool
	}{
		{"bind", "bind", v.Bind != nil && v.Bind.SELinux == ""}, // z and Z are allowed on volumes too
		{"volume", "volume", v.Volume != nil},
		{"tmpfs", "tmpfs", v.Tmpfs != nil},
		{"image", "image", v.Image != nil},
	} {
		if o.set && o.kind != v.Type {
			e.bad(append(where, o.key), "is for mounts of type %s; this one is of type %s", o.kind, v.Type)
		}
	}
	e.mountExtension(where, v, &m)
	return m
}

// mountExtension reads the x-holdfast section of a mount.
func (e *entry) mountExtension(where []any, v types.ServiceVolumeConfig, m *holdfast.Mount) {
	section, ok := v.Extensions["x-holdfast"]
	if !ok {
		return
	}
	r := e.read(append(where, "x-holdfast"), section)
	defer r.done()
	if r.flag("copy") { // needsNodePath reads it
		e.bad(r.at("copy"), "can only be false: read-only files of the project are copied whenever other machines need them")
	}
	if m.Shared = r.flag("shared"); !m.Shared {
		return
	}
	m.CreateHost = false // a missing source means that the node has not mounted the storage
}

func (e *entry) volumeMount(where []any, v types.ServiceVolumeConfig, m *holdfast.Mount) {
	if v.Volume != nil {
		m.NoCopy, m.Subpath = v.Volume.NoCopy, cleanPath(v.Volume.Subpath)
	}
	if v.Source == "" {
		return
	}
	if _, ok := e.project.Volumes[v.Source]; !ok {
		e.badItem(where, v.Source, "volume %q is not declared: add it under the top-level volumes%s", v.Source,
			didYouMean(v.Source, sortedKeys(e.project.Volumes)))
	}
}

// cleanPath is path.Clean that keeps "".
func cleanPath(name string) string {
	if name == "" {
		return ""
	}
	return path.Clean(name)
}

func (e *entry) bindMount(where []any, v types.ServiceVolumeConfig, m *holdfast.Mount) {
	if path.Base(v.Source) == "docker.sock" {
		e.remark(where, "Holdfast has no Docker API, so the service starts only on nodes that also run Docker: "+
			"remove this mount, or remove the service if it only works with Docker, as Traefik does")
	}
	if filepath.VolumeName(v.Source) != "" && !e.copies(v.Source) {
		e.bad(where, "%s is a Windows path, and a bind mount's source is a path on the node: mount files of the project read-only, use configs or a volume, or copy the files into the image", v.Source)
	}
	m.Recursive, m.CreateHost = true, true
	b := v.Bind
	if b == nil {
		return
	}
	m.CreateHost = bool(b.CreateHostPath)
	m.Propagation = b.Propagation
	switch b.Recursive {
	case "", "enabled":
	case "disabled":
		m.Recursive = false
	case "writable":
		m.WriteBelow = v.ReadOnly
	case "readonly":
		if !v.ReadOnly {
			e.bad(append(where, "bind", "recursive"), "readonly requires read_only: true")
		}
	default:
		e.bad(append(where, "bind", "recursive"), "unknown value %q: use enabled, disabled, writable or readonly", b.Recursive)
	}
}

// tmpfs reads an item of the tmpfs key: "/run" or "/run:size=64m,mode=1777".
func (e *entry) tmpfs(where []any, text string) holdfast.Mount {
	target, options, _ := strings.Cut(text, ":")
	m := holdfast.Mount{Type: "tmpfs", Target: path.Clean(target)}
	for opt := range strings.SplitSeq(options, ",") {
		name, value, _ := strings.Cut(opt, "=")
		var err error
		switch name {
		case "", "rw", "nosuid", "nodev", "defaults", "atime", "noatime", "relatime", "nodiratime", "async": // the default, or irrelevant
		case "suid", "dev", "mpol", "huge":
			e.note(e.at.at(where...), text, "tmpfs option %s has no effect", opt)
		case "ro":
			m.ReadOnly = true
		case "size":
			if strings.HasSuffix(value, "%") {
				e.report(holdfast.ErrUnsupported, where, text, "a size in percent is not supported: use a size such as 64m")
			} else if m.SizeBytes, err = units.RAMInBytes(value); err != nil {
				e.badItem(where, text, "size %q is not a size such as 64m", value)
				m.SizeBytes = 0
			}
		case "mode":
			var mode uint64
			if mode, err = strconv.ParseUint(value, 8, 12); err != nil {
				e.badItem(where, text, "mode %q is not an octal mode such as 1777", value)
			}
			m.FileMode = uint32(mode)
		case "exec", "noexec":
			m.Exec = name == "exec"
		case "uid", "gid":
			var id uint64
			if id, err = strconv.ParseUint(value, 10, 31); err != nil {
				e.badItem(where, text, "%s %q is not a number", name, value)
			}
			if name == "uid" {
				m.UID = int(id)
			} else {
				m.GID = int(id)
			}
		default:
			e.report(holdfast.ErrUnsupported, where, text, fmt.Sprintf("tmpfs option %q is not supported: use size, mode, uid, gid, exec or ro", opt))
		}
	}
	return m
}

// mountsFrom implements volumes_from by copying another service's persistent mounts.
func (e *entry) mountsFrom(where []any, from string) {
	name, mode, _ := strings.Cut(from, ":")
	if name == "container" {
		e.report(holdfast.ErrUnsupported, where, from, "cannot use the mounts of a container outside the app: name a service")
		return
	}
	if mode != "" && mode != "ro" && mode != "rw" {
		e.badItem(where, from, "%q is neither ro nor rw", mode)
	}
	other, ok := e.project.Services[name]
	if !ok {
		e.badItem(where, from, "no service %q%s", name, didYouMean(name, sortedKeys(e.project.Services)))
		return
	}
	for _, v := range other.Volumes {
		if v.Type == "tmpfs" || v.Source == "" || slices.ContainsFunc(e.spec.Mounts, func(m holdfast.Mount) bool { return m.Target == cleanPath(v.Target) }) {
			continue
		}
		quiet := entry{loading: &loading{project: e.project, files: e.files}, at: e.at}
		m := quiet.mount(where, v)
		m.ReadOnly = m.ReadOnly || mode == "ro"
		if e.spec.Isolation == holdfast.IsolationVM { // the other service may be a container, which allows more
			validate.Mount(e.rules(where...), m, nil, e.spec.Isolation)
		}
		e.spec.Mounts = append(e.spec.Mounts, m)
	}
}
