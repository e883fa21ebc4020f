package render

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"io/fs"
	"slices"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Archive returns the files of t as the content of a holdfast.File; see holdfast.FileMount.Archive.
func (t Tree) Archive() []byte {
	var archive bytes.Buffer
	w := gzip.NewWriter(&archive)
	json.NewEncoder(w).Encode(t.Files) //nolint:errcheck // plain data, written to memory
	w.Close()
	return archive.Bytes()
}

// readArchive is the inverse of Tree.Archive. The archive is untrusted.
func readArchive(archive []byte) (t Tree) {
	r, err := gzip.NewReader(bytes.NewReader(archive))
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r, 2*MaxTreeBytes)).Decode(&t.Files)
	}
	if err != nil || slices.ContainsFunc(t.Files, func(f File) bool { return f.Path != "" && !fs.ValidPath(f.Path) }) {
		return Tree{Problem: "its archive cannot be read"}
	}
	return t
}

// unpackArchives turns the archives that spec mounts back into bind mounts of the project.
func (in *Input) unpackArchives(spec *holdfast.Spec) {
	spec.Mounts = slices.Clone(spec.Mounts)
	spec.Files = slices.DeleteFunc(slices.Clone(spec.Files), func(m holdfast.FileMount) bool {
		if !m.Archive {
			return false
		}
		if in.Project == nil {
			in.Project = map[string]Tree{}
		}
		in.Project[m.Digest] = readArchive(in.content(m))
		spec.Mounts = append(spec.Mounts, holdfast.Mount{Type: "bind", Source: m.Digest, Target: m.Target, ReadOnly: true})
		return true
	})
}

// content returns the content of a mounted file, or nil if the app lacks it.
func (in *Input) content(m holdfast.FileMount) []byte {
	if i := slices.IndexFunc(in.App.Files, func(f holdfast.File) bool { return f.Digest == m.Digest }); i >= 0 {
		return in.App.Files[i].Data
	}
	return nil
}
