package build

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/npmtest"
	"github.com/holdfast/holdfast/test/testenv"
)

// nodeFiles returns a program with a local dependency, a tarball dependency and a dev dependency.
func nodeFiles() map[string]string {
	return map[string]string{
		"package.json": `{"name": "program", "version": "1.0.0", "main": "src/server",
			"dependencies": {"beside": "file:beside", "packed": "file:packed.tgz"}, "devDependencies": {"checker": "file:checker"}}`,
		"src/server.js":        `console.log(require("beside"), require("packed"))`,
		"beside/package.json":  `{"name": "beside", "version": "1.0.0", "main": "index.js", "bin": "index.js"}`,
		"beside/index.js":      `module.exports = "beside"`,
		"checker/package.json": `{"name": "checker", "version": "1.0.0"}`,
		"packed.tgz": pack(map[string]string{
			"package/package.json": `{"name": "packed", "version": "1.0.0", "scripts": {"install": "touch installed"}}`,
			"package/index.js":     `module.exports = "packed"`,
		}),
		"node_modules/beside/index.js": `module.exports = "the user's own"`,
		".env":                         "PASSWORD=x", ".npmrc": "fund=false", ".git/HEAD": "x", ".config": "taken",
	}
}

func pack(files map[string]string) string {
	var out bytes.Buffer
	zip := gzip.NewWriter(&out)
	tw := tar.NewWriter(zip)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := writeEntry(tw, name, []byte(files[name])); err != nil {
			panic(err)
		}
	}
	if err := errors.Join(tw.Close(), zip.Close()); err != nil {
		panic(err)
	}
	return out.String()
}

// nodeProgram is a folder with nodeFiles and the lock that npm makes for them.
func nodeProgram(t *testing.T) string {
	t.Helper()
	npmtest.OnPath(t)
	dir := folder(t, nodeFiles())
	lock := exec.Command("npm", "install", "--package-lock-only", "--ignore-scripts", "--no-audit")
	lock.Dir = dir
	if out, err := lock.CombinedOutput(); err != nil {
		t.Fatalf("npm install: %v\n%s", err, out)
	}
	if err := os.WriteFile(filepath.Join(dir, "src", "own.js"), []byte("// "+rand.Text()), 0o600); err != nil { // no cache has it
		t.Fatal(err)
	}
	return dir
}

// tree lists the files under dir with their contents, and symlinks with their targets.
func tree(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		rel, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		if d.Type() == fs.ModeSymlink {
			out[rel], err = os.Readlink(path)
			return err
		}
		data, err := os.ReadFile(path)
		out[rel] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func nodeSource(dir string) holdfast.ImageSource {
	return holdfast.ImageSource{Ref: "holdfast.local/test/node", Node: &holdfast.NodeSource{Dir: dir}}
}

// The image has the lock file's dependencies on the shared base layer. The user's directory is
// unchanged.
func TestNodeImage(t *testing.T) {
	needMmdebstrap(t)
	dir := nodeProgram(t)
	before := tree(t, dir)
	res, img := importInto(t, nodeSource(dir), Options{CacheDir: sharedCache})
	forget(t, res)
	if !maps.Equal(before, tree(t, dir)) {
		t.Error("the user's folder has changed")
	}
	c := img.Config.Config
	if !slices.Equal(c.Entrypoint, []string{"node"}) || !slices.Equal(c.Cmd, []string{"."}) || c.User != nonroot || c.WorkingDir != "/app" {
		t.Errorf("config is %+v", c)
	}
	root := unpackedRoot(t, res)
	got := tree(t, filepath.Join(root, nodeDir))
	for name, want := range map[string]string{
		"src/server.js": before["src/server.js"], ".config": "taken", "node_modules/beside": "../beside", "node_modules/.bin/beside": "../beside/index.js",
		"node_modules/packed/index.js": `module.exports = "packed"`,
	} {
		if got[name] != want {
			t.Errorf("%s is %q, want %q", name, got[name], want)
		}
	}
	for _, name := range []string{".env", ".npmrc", ".git/HEAD", "node_modules/checker", "node_modules/packed/installed"} {
		if _, there := got[name]; there {
			t.Errorf("%s is in the image", name)
		}
	}
	if trusted, err := os.ReadFile(filepath.Join(root, caFile)); err != nil || !bytes.Equal(trusted, certificates()) {
		t.Errorf("%d bytes of certificates, %v", len(trusted), err)
	}
	if info, err := os.Stat(filepath.Join(root, nodeDir, "src/server.js")); err != nil || info.Mode().Perm() != 0o644 {
		t.Errorf("a file that only its owner could read: %v, %v", info, err)
	}

	// Build again with only the package layer cached.
	if err := os.Remove(res.Path); err != nil {
		t.Fatal(err)
	}
	if _, again := importInto(t, nodeSource(dir), Options{CacheDir: sharedCache}); again.Digest != img.Digest {
		t.Errorf("two builds give %s and %s", img.Digest, again.Digest)
	}
	// A cached build does not run npm, and another program shares the package layer.
	if err := os.WriteFile(filepath.Join(dir, "src/server.js"), []byte(`console.log("other")`), 0o644); err != nil {
		t.Fatal(err)
	}
	otherRes, other := importInto(t, nodeSource(dir), Options{CacheDir: sharedCache})
	forget(t, otherRes)
	if len(other.Layers) != 2 || other.Layers[0] != img.Layers[0] || other.Layers[1] == img.Layers[1] {
		t.Errorf("layers are %v and %v", img.Layers, other.Layers)
	}
	t.Setenv("PATH", t.TempDir())
	if _, err := Build(t.Context(), nodeSource(dir), Options{CacheDir: sharedCache}); err != nil {
		t.Error(err)
	}
}

// TestNodeRuns runs a program with its image's config.
func TestNodeRuns(t *testing.T) {
	needMmdebstrap(t)
	testenv.Root(t)
	res, img := importInto(t, nodeSource(nodeProgram(t)), Options{CacheDir: sharedCache})
	forget(t, res)
	c := img.Config.Config
	cmd := exec.Command("chroot", append([]string{"--userspec=" + c.User, unpackedRoot(t, res), "env", "-i", "-C", c.WorkingDir},
		slices.Concat(c.Env, c.Entrypoint, c.Cmd)...)...)
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "beside packed\n" {
		t.Errorf("%s, %v", out, err)
	}
}

func TestNodeKeyFollowsInputs(t *testing.T) {
	files := nodeFiles()
	files["package-lock.json"] = "{}"
	dir := folder(t, files)
	cache := t.TempDir()
	suite := ""
	ref := func() string {
		t.Helper()
		src := nodeSource(dir)
		src.Node.Suite = suite
		res, err := Build(t.Context(), src, Options{CacheDir: cache, Digest: func(string) string { return "sha256:1" }})
		if err != nil || res.Path != "" {
			t.Fatalf("%+v, %v", res, err)
		}
		return res.Ref
	}
	write := func(name, text string) func() error {
		return func() error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	}
	seen := map[string]bool{ref(): true}
	for _, change := range []struct {
		what   string
		counts bool
		do     func() error
	}{
		{"a file", true, write("src/server.js", "1")},
		{"package-lock.json", true, write("package-lock.json", "[]")},
		{"a file more", true, write("more", "")},
		{"that a file can be run", true, func() error { return os.Chmod(filepath.Join(dir, "more"), 0o700) }},
		{"a link", true, func() error { return os.Symlink("more", filepath.Join(dir, "link")) }},
		{"the suite", true, func() error { suite = "trixie"; return nil }},
		{"who may read a file", false, func() error { return os.Chmod(filepath.Join(dir, "more"), 0o755) }},
		{"a time", false, func() error { return os.Chtimes(filepath.Join(dir, "more"), time.Unix(1, 0), time.Unix(1, 0)) }},
		{"node_modules", false, write("node_modules/beside/index.js", "")},
		{"the history", false, write(".git/HEAD", "")},
		{"the user's variables", false, write(".env", "")},
	} {
		if err := change.do(); err != nil {
			t.Fatal(err)
		}
		if got := ref(); seen[got] == change.counts {
			t.Errorf("%s: another image is %v, want %v", change.what, !seen[got], change.counts)
		} else {
			seen[got] = true
		}
	}
	if left, err := os.ReadDir(cache); err != nil || len(left) != 0 {
		t.Errorf("the cache keeps %v, %v", left, err)
	}
}

func TestNodeSourceErrors(t *testing.T) {
	program := func(more map[string]string, without ...string) string {
		files := map[string]string{"package.json": `{"main": "server.js"}`, "package-lock.json": "{}", "server.js": ""}
		maps.Copy(files, more)
		for _, name := range without {
			delete(files, name)
		}
		return folder(t, files)
	}
	link := func(target string) string {
		dir := program(nil)
		if err := os.Symlink(target, filepath.Join(dir, "link")); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	for _, test := range []struct{ want, dir string }{
		{"no such file", "/nonexistent"},
		{"package.json: no such file or directory: run npm init to create it", program(nil, "package.json")},
		{"package-lock.json: no such file or directory: run npm install to create it", program(nil, "package-lock.json")},
		{"read package.json: ", program(map[string]string{"package.json": "{"})},
		{"package.json names server.js as main, which does not exist", program(nil, "server.js")},
		{`package.json has no entry point: add "main"`, program(map[string]string{"package.json": "{}"})},
		{"link is a symlink that is broken or points outside the directory", link("/etc/passwd")},
		{"link is a symlink that is broken or points outside the directory", link("../../x")},
		{"link is a symlink that is broken", link("nothing")},
	} {
		_, err := Build(t.Context(), nodeSource(test.dir), Options{CacheDir: t.TempDir()})
		if !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), test.want) || !strings.Contains(err.Error(), test.dir) {
			t.Errorf("%v, want %q", err, test.want)
		}
	}
	for _, main := range []string{"server", "."} { // as Node.js finds them
		dir := program(map[string]string{"package.json": `{"main": "` + main + `"}`, "index.js": ""})
		if _, err := copyProgram(dir, t.TempDir()); err != nil {
			t.Errorf("main %q: %v", main, err)
		}
	}
}

func TestNodeExplainsNPMErrors(t *testing.T) {
	build := func(dir string) error {
		t.Helper()
		_, err := Build(t.Context(), nodeSource(dir), Options{CacheDir: t.TempDir()})
		return err
	}
	npmtest.OnPath(t)
	files := map[string]string{
		"package.json": `{"main": "index.js", "dependencies": {"far": "1.0.0"}}`, "index.js": "", ".npmrc": "fetch-retries=0\n",
		"package-lock.json": `{"lockfileVersion": 3, "packages": {"": {"dependencies": {"far": "1.0.0"}},
			"node_modules/far": {"version": "1.0.0", "resolved": "http://127.0.0.1:1/far.tgz", "integrity": "sha512-AAAA"}}}`,
	}
	t.Run("no npm", func(t *testing.T) {
		t.Setenv("PATH", t.TempDir())
		if err := build(folder(t, files)); !errors.Is(err, holdfast.ErrUnsupported) || !strings.Contains(err.Error(), "apt-get install npm") {
			t.Error(err)
		}
	})
	t.Run("no network", func(t *testing.T) {
		if err := build(folder(t, files)); !errors.Is(err, holdfast.ErrUnavailable) || !strings.Contains(err.Error(), "127.0.0.1") {
			t.Error(err)
		}
	})
	t.Run("out of step", func(t *testing.T) {
		files["package.json"] = `{"main": "index.js", "dependencies": {"beside": "file:beside"}}`
		files["beside/package.json"] = `{"name": "beside", "version": "1.0.0"}`
		dir := folder(t, files)
		if err := build(dir); !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), "package-lock.json in "+dir+" is out of sync") {
			t.Error(err)
		}
	})
}
