package e2e

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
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
		hubImages(t, hub.Save)
	})
	for _, file := range files {
		name := filepath.Base(filepath.Dir(file))
		if name == "minetest" && !*games { // no other test runs it
			continue
		}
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

// deployFromPrivateRegistry runs the service private on node, with a variant of the image of a's service web. Only node reaches its
// registry, and only the user has the password. It returns the app at another node, once that calls it safe from the loss of node.
func deployFromPrivateRegistry(a app, node *netlab.Node, others []*netlab.Node) app {
	t := a.T
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const host, password = "127.0.0.1:5999", "only-the-user-has-it"
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, got, _ := r.BasicAuth(); got != password {
			w.Header().Set("WWW-Authenticate", `Basic realm="private"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		images.ServeHTTP(w, r)
	})}
	go server.Serve(node.Listen(host))
	defer server.Close()
	built, err := name.ParseReference("127.0.0.1:5050/holdfast.local/shop/web")
	check(err)
	img, err := remote.Image(built, remote.WithTransport(a.Client().Transport))
	check(err)
	img, err = mutate.CreatedAt(img, v1.Time{Time: time.Now()}) // no node has this digest
	check(err)
	check(remote.Write(name.MustParseReference(host+"/private:1"), img, remote.WithTransport(node.Client().Transport), remote.WithAuth(&authn.Basic{Username: "ada", Password: password})))

	config := t.TempDir()
	check(os.WriteFile(filepath.Join(config, "config.json"), fmt.Appendf(nil, `{"auths": {%q: {"username": "ada", "password": %q}}}`, host, password), 0o600))
	env := node.Env
	node.Env = append(slices.Clone(env), "DOCKER_CONFIG="+config)
	a.run("node", "label", node.Name, "run=yes")
	private := deploy(t, node, `name: private
services:
  private:
    image: `+host+`/private:1
    deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.labels.run == yes]}}
`)
	node.Env, private.Node = env, others[0]
	for _, n := range others {
		a.run("node", "label", n.Name, "run=yes")
	}
	private.Eventually(time.Minute, "the service is safe", func() error {
		if r := private.Try(private.dir, "safety"); !strings.Contains(r.Err, "No single point of failure") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	return private
}
