// Package statictest writes static sites for tests.
//
// May import only package holdfast and the standard library.
package statictest

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Modified is the modification time of all files.
var Modified = time.Date(2026, 11, 5, 10, 20, 30, 0, time.UTC)

// Write creates an unpacked site image in dir. files maps paths to contents.
func Write(t testing.TB, dir string, files map[string]string) {
	t.Helper()
	var list holdfast.Site
	for _, name := range slices.Sorted(maps.Keys(files)) {
		write(t, filepath.Join(dir, holdfast.SiteFiles, name), []byte(files[name]))
		list.Files = append(list.Files, holdfast.SiteFile{
			Path: name, Size: int64(len(files[name])), Digest: digest(files[name]), Modified: Modified,
		})
	}
	data, err := json.Marshal(list)
	if err != nil {
		t.Fatal(err)
	}
	write(t, filepath.Join(dir, holdfast.SiteManifest), data)
}

func write(t testing.TB, at string, data []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(at, data, 0o644); err != nil {
		t.Fatal(err)
	}
}

func digest(content string) string {
	sum := sha256.Sum256([]byte(content))
	return hex.EncodeToString(sum[:])
}

// ETag is the entity tag of a file with this content.
func ETag(content string) string { return `"` + digest(content)[:32] + `"` }
