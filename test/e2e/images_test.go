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

// All that the examples build without Docker Hub's images is built, and what stands for those, into the cache that the command line and the tests of image/build use. scripts/test runs this
// test first and by itself: mirrors may be slow, and what unpacks and compiles starves the servers of other tests.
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
			if name == "arcade" { // its secrets are in no repository
				opt.Files = append(opt.Files, secrets)
			}
			p, err := compose.Load(t.Context(), opt)
			if err != nil {
				t.Fatal(err)
			}
			for service, src := range p.Sources {
				if src.Build != nil { // on a node's images: by the node's first up
					continue
				}
				if _, err := build.Build(t.Context(), src, build.Options{CacheDir: filepath.Join(cache, "holdfast")}); err != nil {
					t.Errorf("%s: %v", service, err)
				}
			}
		})
	}
}
