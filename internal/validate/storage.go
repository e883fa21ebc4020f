package validate

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Mount checks one mount of a replica with the given isolation. before lists the mounts that precede it.
func Mount(at At, m holdfast.Mount, before []holdfast.Mount, isolation string) {
	switch item := at.Item(m.Target); {
	case !path.IsAbs(m.Target):
		item.bad("target %q must be an absolute path in the container", m.Target)
	case path.Clean(m.Target) == "/":
		item.bad("nothing can be mounted over the container's root")
	case path.Clean(m.Target) != m.Target:
		item.bad("target %q must be written as %s", m.Target, path.Clean(m.Target))
	case slices.ContainsFunc(before, func(other holdfast.Mount) bool { return other.Target == m.Target }):
		item.bad("another mount already uses %s", m.Target)
	}
	if path.IsAbs(m.Subpath) || slices.Contains(strings.Split(m.Subpath, "/"), "..") {
		at.Key(m.Type, "subpath").bad("%q must be a relative path without ..", m.Subpath)
	}
	at.Key("bind", "propagation").oneOf("propagation", m.Propagation, "private", "rprivate", "shared", "rshared", "slave", "rslave")
	if m.Shared && m.Type != "bind" {
		at.Key("x-holdfast", "shared").bad("applies only to bind mounts: a volume is shared if its driver_opts have type nfs or cifs")
	}
	if m.Type == "bind" && !m.Shared && holdfast.PerReplica(m.Source) {
		at.Item(m.Target).cannot("a bind mount's source can differ between replicas only on shared storage: " +
			"use a volume with {{.Task.Slot}} in its name, or set x-holdfast: {shared: true} on the mount")
	}
	if m.Type == "volume" && m.Source == "" && holdfast.PerReplica(m.Target) {
		at.Item(m.Target).cannot("the target of an anonymous volume cannot differ between replicas: name the volume")
	}
	switch m.Type {
	case "volume":
		if m.Source == "" && m.Subpath != "" {
			at.Key("volume", "subpath").bad("needs a named volume: set source")
		}
	case "bind":
		if m.Source == "" {
			at.bad("a bind mount needs a source: a path on the node")
		} else if isolation == holdfast.IsolationVM {
			vmBind(at.Item(m.Target), m)
		}
	case "tmpfs":
		if m.Source != "" {
			at.Key("source").bad("a tmpfs has no source")
		}
		if m.SizeBytes < 0 {
			at.Key("tmpfs", "size").bad("is negative")
		}
		if m.FileMode > 0o7777 {
			at.Key("tmpfs", "mode").bad("is not a mode such as 0755 or 1777 in octal")
		}
		notNegative(at.Key("tmpfs", "uid"), m.UID, m.GID)
	case "image":
		if m.Source == "" {
			at.bad("an image mount needs a source: the image's name")
		}
		image(at.Key("source"), m.Source)
	case "project":
		if !m.ReadOnly {
			at.bad("a copy of project files must be read-only")
		}
		image(at.Key("source"), m.Source)
	default:
		at.Key("type").cannot("%q mounts are not supported: use volume, bind, tmpfs or image", m.Type)
	}
}

func fileMounts(at At, files []holdfast.FileMount) {
	seen, index := map[string]bool{}, map[string]int{}
	for _, f := range files {
		key := "configs"
		if f.Secret {
			key = "secrets"
		}
		in := at.Key(key, index[key])
		index[key]++
		if seen[f.Target] {
			at.Key(key, 0).Item(f.Target).bad("two secrets or configs are mounted at %s", f.Target)
		}
		seen[f.Target] = true
		if !path.IsAbs(f.Target) || path.Clean(f.Target) != f.Target || f.Target == "/" {
			in.bad("target %q must be the absolute path of a file in the container", f.Target)
		}
		if f.External != "" && !secretName.MatchString(f.External) {
			in.bad(badSecretName, f.External)
		}
		if f.Mode > 0o777 {
			in.Key("mode").bad("must be permission bits such as 0440 in octal")
		}
		between(in.Key("uid"), f.UID, 0, 1<<31-1)
		between(in.Key("gid"), f.GID, 0, 1<<31-1)
	}
}

// FileSize checks the size of a secret or config.
func FileSize(at At, data []byte, secret bool) {
	limit, what := MaxConfigBytes, "config"
	if secret {
		limit, what = MaxSecretBytes, "secret"
	}
	if len(data) > limit {
		at.bad("%s of %d bytes is too large: the limit is %d KiB; use a volume for larger files", what, len(data), limit>>10)
	}
}

var secretName = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,199}$`)

const badSecretName = "%q is not a valid name: use at most 200 letters, digits, '_', '.' and '-'"

// Secret returns ErrInvalid unless s can be stored.
func Secret(s *holdfast.Secret) error {
	for _, name := range append([]string{s.Name}, s.Apps...) {
		if !secretName.MatchString(name) {
			return holdfast.Errorf(holdfast.ErrInvalid, badSecretName, name)
		}
	}
	limit := MaxSecretBytes
	if s.Config {
		limit = MaxConfigBytes
	}
	if len(s.Data) == 0 || len(s.Data) > limit {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s must have between 1 byte and %d KiB", s, limit>>10)
	}
	return nil
}

var volumeName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}$`)

// Volume checks a named volume.
func Volume(at At, v holdfast.Volume) {
	if !volumeName.MatchString(v.Name) {
		at.Key("name").bad("%q is not a valid volume name: use at most 200 letters, digits, '_', '.' and '-'", v.Name)
	}
	if v.Driver != "" && v.Driver != "local" {
		at.Key("driver").cannot("driver %q is not supported: remove it, or use local with driver_opts", v.Driver)
	}
	for _, opt := range sortedKeys(v.DriverOpts) {
		if !slices.Contains([]string{"type", "o", "device"}, opt) {
			at.Key("driver_opts", opt).bad("the local driver has no such option: use type, o or device%s",
				DidYouMean(opt, []string{"type", "device"}))
		}
	}
	if len(v.DriverOpts) > 0 && v.DriverOpts["device"] == "" {
		at.Key("driver_opts").bad("needs device: what to mount")
	}
	if v.Replication != nil {
		Replication(at.Key("x-holdfast"), *v.Replication)
		if v.External || len(v.DriverOpts) > 0 {
			at.Key("x-holdfast", "replicas").bad("applies only to volumes that Holdfast creates and stores: remove it, or remove external and driver_opts")
		}
	}
	if v.Snapshots != nil {
		snapshots(at.Key("x-holdfast", "snapshots"), v)
	}
}

func snapshots(at At, v holdfast.Volume) {
	p := v.Snapshots
	every, timed := p.Every != 0, p.Cron != ""
	between(at.Key("keep"), p.Keep, 1, MaxSnapshots)
	between(at.Key("copies"), p.Copies, 0, MaxCopies)
	at.Key("max_pause").Duration(p.MaxPause)
	switch {
	case every == timed:
		at.bad("needs one of every, such as 15m, and cron, such as \"0 3 * * *\"")
	case every && p.Every < holdfast.Duration(time.Second):
		at.Key("every").bad("must be at least 1s")
	case timed:
		if why := cronProblem(p.Cron); why != "" {
			at.Key("cron").bad("%s", why)
		}
	}
	if p.Timezone != "" {
		if _, err := time.LoadLocation(p.Timezone); err != nil || !timed {
			at.Key("timezone").bad("must be a name such as Europe/Berlin, and requires cron")
		}
	}
	if v.External || len(v.DriverOpts) > 0 {
		at.bad("applies only to volumes stored on a node: take snapshots on the storage that holds this volume")
	}
}

// slotVolumes checks a service whose slots have their own volumes.
func slotVolumes(at At, s *holdfast.Spec, volumes map[string]holdfast.Volume) {
	slots, limited := s.VolumeSlots(volumes)
	switch {
	case !limited:
	case s.Mode != holdfast.Replicated || s.Database != nil || s.Fleet != nil:
		at.cannot("a volume for each slot needs a replicated service that is not a fleet or a managed database: remove {{.Task.Slot}} from its name")
	case slots < max(s.Replicas, 1):
		at.bad("only %d slots have a volume: set deploy.replicas in the Compose file", slots)
	}
}
