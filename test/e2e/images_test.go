package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/test/npmtest"
)

// This test builds the stand-ins for Docker Hub's images, and the example images that do not depend
// on them. It fills the cache that the CLI and the image/build tests use. It is run first and
// alone, because mirrors may be slow, and unpacking and compiling would starve other tests'
// servers.
func TestImagesOfTheExamplesAreBuilt(t *testing.T) {
	npmtest.OnPath(t)
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	env := append(os.Environ(), exampleEnv...)
	secrets := filepath.Join(t.TempDir(), "secrets.yaml")
	text := fmt.Sprintf("secrets: {db_password: {file: %[1]s}, jwt_key: {file: %[1]s}}\n", secrets)
	if err := os.WriteFile(secrets, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(repository(t), "examples/*/compose.yaml"))
	if err != nil || len(files) < len(examples) {
		t.Fatalf("there are %d examples, %v", len(files), err)
	}
	t.Run("of Docker Hub", func(t *testing.T) {
		t.Parallel()
		hubImages(t)
	})
	for _, file := range files {
		name := filepath.Base(filepath.Dir(file))
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opt := compose.Options{Files: []string{file}, Env: env}
			if name == "arcade" { // its secrets are not committed
				opt.Files = append(opt.Files, secrets)
			}
			p, err := compose.Load(t.Context(), opt)
			if err != nil {
				t.Fatal(err)
			}
			for service, src := range p.Sources {
				if src.Build != nil { // depends on a node's images, so the node's first up builds it
					continue
				}
				if _, err := build.Build(t.Context(), src, build.Options{CacheDir: filepath.Join(cache, "holdfast")}); err != nil {
					t.Errorf("%s: %v", service, err)
				}
			}
		})
	}
}
