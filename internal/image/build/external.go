package build

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// tool is a program that builds Dockerfiles.
type tool struct {
	name string
	// check, if not nil, is a command that succeeds when the tool's daemon is running.
	check []string
	// steps returns the commands that build j and leave a docker archive at j.archive.
	steps func(j job) [][]string
}

// tools in the order in which they are tried.
var tools = []tool{
	{name: "buildah", steps: buildahSteps},
	{name: "buildctl", check: []string{"debug", "workers"}, steps: buildctlSteps},
	{name: "docker", check: []string{"version"}, steps: dockerSteps},
	{name: "podman", check: []string{"info"}, steps: dockerSteps},
}

// job is one Dockerfile build and its working files.
type job struct {
	holdfast.BuildSource
	dir        string // scratch directory, removed after the build
	state      string // the builder's persistent storage
	dockerfile string // path, or "" for the context's own
	archive    string // path of the result
	name       string // the builder's internal reference, stable per repository
	bases      []base // base images that come from the agent
}

// external builds a Dockerfile, unless the same inputs were built before.
func (b *builder) external(ctx context.Context, repo string, src holdfast.BuildSource) (Result, error) {
	src.Platform = cmp.Or(src.Platform, dockerPlatform(runtime.GOOS, runtime.GOARCH, b.arch()))
	dir, err := os.MkdirTemp(b.CacheDir, "build-*")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(dir)
	j, err := b.newJob(repo, src, dir)
	if err != nil {
		return Result{}, err
	}
	text, err := os.ReadFile(j.dockerfile)
	if err != nil && !isURL(j.Context) {
		return Result{}, err
	}
	j.bases = b.bases(string(text), j.Args)
	inputs, err := b.inputs(j, string(text))
	if err != nil {
		return Result{}, err
	}
	unlock, err := lockFile(b.tagFile(inputs) + ".lock") // services that share a Dockerfile are built at the same time
	if err != nil {
		return Result{}, err
	}
	defer unlock()
	if res, ok, err := b.previousBuild(repo, inputs); ok || err != nil {
		return res, err
	}
	id, err := b.runTool(ctx, j)
	if err != nil {
		return Result{}, err
	}
	res, err := b.cached(repo, id[:32], func(out string) error { return os.Rename(j.archive, out) })
	if err != nil {
		return Result{}, err
	}
	return res, os.WriteFile(b.tagFile(inputs), []byte(id[:32]), 0o600)
}

// runTool builds j with the first tool that is installed and works, and returns the image's ID.
func (b *builder) runTool(ctx context.Context, j job) (id string, err error) {
	t, err := chooseTool(ctx)
	if err != nil {
		return "", err
	}
	env, err := j.environment()
	if err != nil {
		return "", err
	}
	for _, args := range t.steps(j) {
		cmd := exec.Command(t.name, args...)
		cmd.Dir = j.dir
		cmd.Env = append(os.Environ(), env...)
		cmd.SysProcAttr = ownMounts()
		if _, err := b.run(ctx, cmd); err != nil {
			return "", err
		}
	}
	if id, err = archiveID(j.archive); err != nil {
		return "", fmt.Errorf("read the image built by %s: %w", t.name, err)
	}
	return id, nil
}

func chooseTool(ctx context.Context) (tool, error) {
	var reasons []string
	for _, t := range tools {
		if _, err := exec.LookPath(t.name); err != nil {
			continue
		}
		if t.check == nil {
			return t, nil
		}
		out, err := exec.CommandContext(ctx, t.name, t.check...).CombinedOutput()
		if err == nil {
			return t, nil
		}
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		reasons = append(reasons, fmt.Sprintf("; %s does not work: %s", t.name, lines[len(lines)-1]))
	}
	if runtime.GOOS != "linux" {
		return tool{}, holdfast.Errorf(holdfast.ErrUnsupported,
			"images from a Dockerfile need a builder: install and start Docker or Podman%s", strings.Join(reasons, ""))
	}
	return tool{}, holdfast.Errorf(holdfast.ErrUnsupported,
		"images from a Dockerfile need a builder: apt-get install buildah (podman, docker and buildctl with buildkitd also work)%s", strings.Join(reasons, ""))
}

func (b *builder) newJob(repo string, src holdfast.BuildSource, dir string) (job, error) {
	state, err := filepath.Abs(b.CacheDir)
	if err != nil {
		return job{}, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return job{}, err
	}
	id := key(repo)
	j := job{
		BuildSource: src, dir: dir, state: filepath.Join(state, "builder"),
		archive: filepath.Join(dir, "image.tar"), name: "holdfast.local/build/" + id + ":latest",
	}
	if err := j.findDockerfile(); err != nil {
		return job{}, err
	}
	return j, nil
}

func isURL(context string) bool {
	return strings.Contains(context, "://") || strings.HasPrefix(context, "git@")
}

func (j *job) findDockerfile() error {
	if j.DockerfileInline != "" {
		j.dockerfile = filepath.Join(j.dir, "Dockerfile")
		return os.WriteFile(j.dockerfile, []byte(j.DockerfileInline), 0o600)
	}
	if isURL(j.Context) {
		j.dockerfile = j.Dockerfile
		return nil
	}
	name := cmp.Or(j.Dockerfile, "Dockerfile")
	if !filepath.IsAbs(name) {
		name = filepath.Join(j.Context, name)
	}
	if _, err := os.Stat(name); err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "open Dockerfile: %w", err)
	}
	j.dockerfile = name
	return nil
}

// registriesConf is where buildah finds its registries; see environment.
func (j job) registriesConf() string { return filepath.Join(j.dir, "registries.conf") }

// environment returns the variables to add to the user's environment. They make buildah pull as
// docker does: unqualified names from Docker Hub, and without TLS from loopback registries. The
// user's own configuration is kept.
func (j job) environment() ([]string, error) {
	if runtime.GOOS != "linux" {
		return nil, nil // the builder's virtual machine has its own configuration
	}
	main, err := os.ReadFile("/etc/containers/registries.conf")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	old := strings.Contains(string(main), "[registries.") // the old format, which cannot be extended
	if os.Getenv("CONTAINERS_REGISTRIES_CONF") != "" || old {
		return nil, nil
	}
	var text strings.Builder
	if !strings.Contains("\n"+string(main), "\nunqualified-search-registries") {
		text.WriteString("unqualified-search-registries = [\"docker.io\"]\n")
	}
	text.Write(main)
	dockerfile, err := os.ReadFile(j.dockerfile)
	if err != nil && !isURL(j.Context) {
		return nil, err
	}
	mentioned := localRegistry.FindAllString(string(dockerfile)+" "+strings.Join(slices.Sorted(maps.Values(j.Args)), " "), -1)
	slices.Sort(mentioned)
	for _, host := range slices.Compact(mentioned) {
		fmt.Fprintf(&text, "\n[[registry]]\nlocation = %q\ninsecure = true\n", strings.TrimSuffix(host, "/"))
	}
	err = os.WriteFile(j.registriesConf(), []byte(text.String()), 0o600)
	return []string{"CONTAINERS_REGISTRIES_CONF=" + j.registriesConf()}, err
}

// archiveID returns the image ID in hexadecimal of the only image in a docker archive.
func archiveID(archive string) (string, error) {
	images, err := tarball.LoadManifest(func() (io.ReadCloser, error) { return os.Open(archive) })
	if err != nil {
		return "", err
	}
	if len(images) != 1 {
		return "", fmt.Errorf("it has %d images", len(images))
	}
	id := strings.TrimSuffix(path.Base(images[0].Config), ".json")
	if len(id) != 64 {
		return "", fmt.Errorf("its config is named %q", images[0].Config)
	}
	return id, nil
}
