package build

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/holdfast/holdfast/internal/image"
)

// base is an image in the agent's store that a Dockerfile refers to.
type base struct {
	Name   string // fully qualified
	Digest string
	from   string // where the builder pulls it from
}

var (
	baseImage  = regexp.MustCompile(`(?im)^[ \t]*(?:FROM[ \t]+(?:--platform=\S+[ \t]+)?|COPY[ \t].*--from=)([^\s"]+)`)
	defaultArg = regexp.MustCompile(`(?im)^[ \t]*ARG[ \t]+(\w+)=["']?([^\s"']*)`)
)

// bases returns the Dockerfile's base images that the agent has. The build uses them as Docker
// would use its daemon's local images.
func (b *builder) bases(dockerfile string, args map[string]string) (list []base) {
	if b.Registry == "" || b.Digest == nil {
		return nil
	}
	defaults := map[string]string{}
	for _, m := range defaultArg.FindAllStringSubmatch(dockerfile, -1) {
		defaults[m[1]] = m[2]
	}
	for _, m := range baseImage.FindAllStringSubmatch(dockerfile, -1) {
		ref, err := image.ParseRef(os.Expand(m[1], func(arg string) string {
			arg, otherwise, _ := strings.Cut(arg, ":-")
			for _, values := range []map[string]string{args, defaults} {
				if v, ok := values[arg]; ok {
					return v
				}
			}
			return otherwise
		}))
		if err != nil || ref.Digest != "" || m[1] == "scratch" {
			continue // scratch, not a valid reference, or pinned and so the same everywhere
		}
		digest := b.Digest(ref.String())
		if digest == "" || slices.ContainsFunc(list, func(other base) bool { return other.Name == ref.String() }) {
			continue
		}
		list = append(list, base{ref.String(), digest, b.Registry + "/" + ref.Repo + "@" + digest})
	}
	return list
}

// inputs returns the build's cache key. It covers the Dockerfile, the context's files, the
// arguments and the base images from the agent. It ignores timestamps and the context's location.
// It cannot cover what the build downloads; use Options.Rebuild to refresh that.
func (b *builder) inputs(j job, dockerfile string) (string, error) {
	src := j.BuildSource
	src.Tags, src.Pull, src.NoCache = nil, false, false
	h := sha256.New()
	if !isURL(src.Context) {
		if err := hashContext(h, src.Context, j.dockerfile); err != nil {
			return "", fmt.Errorf("read build inputs: %w", err)
		}
		src.Context, src.Dockerfile = "", ""
	}
	return key("dockerfile", src, dockerfile, j.bases, hex.EncodeToString(h.Sum(nil))), nil
}

// hashContext hashes the files of the build context dir that are not ignored.
func hashContext(h io.Writer, dir, dockerfile string) error {
	ignored, err := IgnoreRules(dir, dockerfile)
	if err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted during the walk
		}
		rel, relErr := filepath.Rel(dir, path)
		if err = errors.Join(err, relErr); err != nil || rel == "." {
			return err
		}
		skip, err := ignored.MatchesOrParentMatches(rel)
		switch {
		case err != nil:
			return err
		case skip && d.IsDir() && !ignored.Exclusions():
			return fs.SkipDir
		case skip:
			return nil
		}
		return hashEntry(h, path, rel, d)
	})
}

func hashEntry(h io.Writer, path, rel string, d fs.DirEntry) error {
	info, err := d.Info()
	if err != nil {
		return err
	}
	fmt.Fprintf(h, "%q %v\n", rel, info.Mode())
	switch {
	case info.Mode().IsRegular():
		return hashFile(h, path)
	case info.Mode()&fs.ModeSymlink != 0:
		to, err := os.Readlink(path)
		fmt.Fprintf(h, "%q\n", to)
		return err
	}
	return nil
}

// IgnoreRules returns the ignore patterns for a build context. The Dockerfile's own ignore file
// takes precedence over the directory's.
func IgnoreRules(dir, dockerfile string) (*patternmatcher.PatternMatcher, error) {
	var patterns []string
	for _, name := range []string{dockerfile + ".dockerignore", filepath.Join(dir, ".containerignore"), filepath.Join(dir, ".dockerignore")} {
		f, err := os.Open(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		defer f.Close()
		if patterns, err = ignorefile.ReadAll(f); err != nil {
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
		break
	}
	return patternmatcher.New(patterns)
}

// previousBuild returns the image previously built from the same inputs, if the agent or the cache
// still has it.
func (b *builder) previousBuild(repo, inputs string) (Result, bool, error) {
	tag, err := os.ReadFile(b.tagFile(inputs))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Result{}, false, err
	}
	if len(tag) != 32 || b.Rebuild { // a power cut may leave an empty file
		return Result{}, false, nil
	}
	res, err := b.cached(repo, string(tag), func(string) error { return errGone })
	if errors.Is(err, errGone) {
		return Result{}, false, nil
	}
	return res, err == nil, err
}

var errGone = errors.New("the image is gone")

// tagFile returns the path of the file that records the tag built from inputs.
func (b *builder) tagFile(inputs string) string { return filepath.Join(b.CacheDir, inputs+".made") }
