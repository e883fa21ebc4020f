package compose

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// image sets the service's image: a registry reference, or a source to build.
func (e *entry) image() {
	e.source = e.imageSource()
	e.spec.Image = e.c.Image
	switch {
	case e.source != nil:
		e.source.Ref = e.repository()
		e.source.Name = cmp.Or(e.c.Image, e.source.Ref)
		e.spec.Image = e.source.Ref
	case e.c.Image == "":
		e.bad(at(), "has no image: set image, build, or x-holdfast with go, node, debian, static or tar")
	}
	if e.c.Image != "" {
		if why := validate.ImageProblem(e.c.Image); why != "" {
			e.bad(at("image"), "%s", why)
		}
	}
	e.pullPolicy()
	e.platform()
	e.spec.Runtime = e.c.Runtime
}

// imageSource returns how to build the image, or nil if it comes from a registry.
func (e *entry) imageSource() *holdfast.ImageSource {
	var out []*holdfast.ImageSource
	var keys []string
	add := func(key string, s *holdfast.ImageSource) {
		keys, out = append(keys, key), append(out, s)
	}
	if e.c.Build != nil && !e.pulled() {
		add("build", &holdfast.ImageSource{Build: e.build(e.c.Build)})
	}
	if e.x.Go != nil {
		add("x-holdfast.go", &holdfast.ImageSource{Go: e.x.Go})
	}
	if e.x.Node != nil {
		add("x-holdfast.node", &holdfast.ImageSource{Node: e.x.Node})
	}
	if e.x.Debian != nil {
		add("x-holdfast.debian", &holdfast.ImageSource{Debian: e.x.Debian})
	}
	if e.x.Static != nil {
		add("x-holdfast.static", &holdfast.ImageSource{Site: &holdfast.SiteSource{Dir: e.x.Static.Dir}})
	}
	if e.x.Tar != "" {
		add("x-holdfast.tar", &holdfast.ImageSource{Tar: e.x.Tar})
	}
	if len(out) > 1 {
		e.bad(at(), "has more than one image source (%s): use only one", strings.Join(keys, ", "))
	}
	if len(out) == 0 {
		return nil
	}
	return out[0]
}

// pulled reports whether a service with both image and build uses the registry's image. It does if
// pull_policy asks for that, or if the build context is missing, as when the Compose file was
// copied out of its repository. Docker Compose always tries the registry first; Holdfast builds by
// default, so that local changes are deployed.
func (e *entry) pulled() bool {
	if !strings.Contains(e.c.Image, "/") {
		return false
	}
	dir := e.c.Build.Context
	switch {
	case filepath.IsAbs(dir) && !isDir(dir):
		e.remark(at("build"), "the build context does not exist, so the image is pulled")
		return true
	case e.c.PullPolicy == "":
		e.remark(at("build"), "is built locally: set pull_policy: missing to pull the image from its registry")
	}
	return e.c.PullPolicy != "" && e.c.PullPolicy != "build" && e.c.PullPolicy != "never"
}

// repository returns the repository for a built image: that of the image key, or else a local
// default.
func (e *entry) repository() string {
	if ref, err := reference.ParseNormalizedNamed(e.c.Image); err == nil {
		return reference.FamiliarName(ref)
	}
	return localRepository + e.project.Name + "/" + strings.ToLower(e.name)
}

func (e *entry) pullPolicy() {
	p := e.c.PullPolicy
	refresh := e.c.PullRefreshAfter
	if refresh != "" && p != "refresh" {
		e.bad(at("pull_refresh_after"), "requires pull_policy: refresh")
	}
	switch p {
	case "if_not_present":
		p = "missing"
	case "build":
		if e.source == nil {
			e.bad(at("pull_policy"), "build needs something to build: set build, or x-holdfast with go, node, debian, static or tar")
		}
		p = "never"
	case "refresh":
		p = "every_" + cmp.Or(refresh, "24h")
	}
	if d, ok := strings.CutPrefix(p, "every_"); ok {
		if n, err := parseDuration(d); err != nil || n < holdfast.Duration(time.Second) {
			e.bad(at("pull_policy"), "%q is not a duration such as 12h", d)
		}
	}
	if e.source != nil && p == "" {
		fill(e, "pullPolicy", &p, "never", false)
	}
	fill(e, "pullPolicy", &p, "missing", p != "")
	e.spec.PullPolicy = p
}

// platform rejects any platform other than the nodes'.
func (e *entry) platform() {
	p := strings.TrimPrefix(e.c.Platform, "linux/")
	if p == "" || p == "linux" || e.opt.Platform() == "" {
		return
	}
	machine, variant, _ := strings.Cut(p, "/")
	machine = cmp.Or(map[string]string{"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64"}[machine], machine)
	if "linux/"+machine == e.opt.Platform() && !strings.Contains(variant, "/") {
		return
	}
	e.cannot(at("platform"), "%q: this node runs %s; other platforms are not emulated", e.c.Platform, e.opt.Platform())
}

// build resolves Compose's build section.
func (e *entry) build(b *types.BuildConfig) *holdfast.BuildSource {
	out := &holdfast.BuildSource{
		Context: b.Context, Dockerfile: b.Dockerfile, DockerfileInline: b.DockerfileInline, Target: b.Target,
		Labels: nonEmpty(b.Labels), CacheFrom: b.CacheFrom, Tags: b.Tags, Network: b.Network,
		Platform: e.c.Platform, NoCache: b.NoCache, Pull: b.Pull, ShmBytes: int64(b.ShmSize),
	}
	if b.DockerfileInline != "" && e.sets("build", "dockerfile") {
		e.bad(at("build", "dockerfile_inline"), "cannot be used together with dockerfile: use only one")
	} else if b.DockerfileInline != "" {
		out.Dockerfile = ""
	}
	if len(b.Platforms) > 0 && e.opt.Platform() != "" && !slices.Contains(b.Platforms, e.opt.Platform()) {
		e.cannot(at("build", "platforms"), "%s: this machine builds for %s", strings.Join(b.Platforms, ", "), e.opt.Platform())
	}
	if out.Platform == "" && len(b.Platforms) > 0 {
		out.Platform = e.opt.Platform()
	}
	for name, value := range b.Args {
		if value != nil {
			out.Args = cloneWith(out.Args, name, *value)
		}
	}
	for _, host := range sortedKeys(b.ExtraHosts) {
		for _, ip := range b.ExtraHosts[host] {
			out.ExtraHosts = append(out.ExtraHosts, host+"="+ip)
		}
	}
	e.buildFiles(b)
	out.Secrets = e.buildSecrets(b)
	return out
}

// buildFiles checks that a local context and its Dockerfile are there.
func (e *entry) buildFiles(b *types.BuildConfig) {
	if remote(b.Context) || !filepath.IsAbs(b.Context) {
		return
	}
	if !isDir(b.Context) {
		e.bad(at("build", "context"), "build context does not exist: %s", displayName(b.Context))
		return
	}
	if b.DockerfileInline != "" {
		return
	}
	file := absIn(b.Context, b.Dockerfile)
	if _, err := os.Stat(file); err != nil {
		key := at("build", "dockerfile")
		if !e.sets(key...) {
			key = at("build")
		}
		e.bad(key, "%s", missing("Dockerfile", file, err))
	}
}

func (e *entry) buildSecrets(b *types.BuildConfig) []holdfast.BuildSecret {
	var out []holdfast.BuildSecret
	for i, s := range b.Secrets {
		object, ok := e.project.Secrets[s.Source]
		if !ok {
			e.badItem(at("build", "secrets", i), s.Source, "%q is not declared under the top-level secrets%s", s.Source,
				didYouMean(s.Source, sortedKeys(e.project.Secrets)))
			continue
		}
		if object.External {
			e.badItem(at("build", "secrets", i), s.Source, "%q is external, and its content never leaves the cluster: use file or environment", s.Source)
		}
		out = append(out, holdfast.BuildSecret{ID: cmp.Or(s.Target, s.Source), File: object.File, Env: object.Environment})
	}
	return out
}
