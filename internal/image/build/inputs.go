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

// base is an image of the agent's that a Dockerfile names.
type base struct {
	Name   string // in full
	Digest string
	from   string // where the builder finds it
}

var (
	baseImage  = regexp.MustCompile(`(?im)^[ \t]*(?:FROM[ \t]+(?:--platform=\S+[ \t]+)?|COPY[ \t].*--from=)([^\s"]+)`)
	defaultArg = regexp.MustCompile(`(?im)^[ \t]*ARG[ \t]+(\w+)=["']?([^\s"']*)`)
)

// bases returns the images of the agent's that the Dockerfile builds on: it has them as Docker's own daemon would.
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
			continue // a stage, or not for us to judge; what is pinned is the same everywhere
		}
		digest := b.Digest(ref.String())
		if digest == "" || slices.ContainsFunc(list, func(other base) bool { return other.Name == ref.String() }) {
			continue
		}
		list = append(list, base{ref.String(), digest, b.Registry + "/" + ref.Repo + "@" + digest})
	}
	return list
}

// inputs returns what is the same for builds that are sent the same: the Dockerfile, the files beside it that it may copy,
// the arguments, and the agent's images that it builds on. Times do not count, nor where the files are. What a build fetches is
// not known here: who wants that anew says so.
func (b *builder) inputs(j job, dockerfile string) (string, error) {
	src := j.BuildSource
	src.Tags, src.Pull, src.NoCache = nil, false, false
	h := sha256.New()
	if !isURL(src.Context) {
		if err := hashContext(h, src.Context, j.dockerfile); err != nil {
			return "", fmt.Errorf("read what to build from: %w", err)
		}
		src.Context, src.Dockerfile = "", ""
	}
	return key("dockerfile", src, dockerfile, j.bases, hex.EncodeToString(h.Sum(nil)))
}

// hashContext reads all that a builder is sent of dir.
func hashContext(h io.Writer, dir, dockerfile string) error {
	ignored, err := IgnoreRules(dir, dockerfile)
	if err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // it went while we read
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

// IgnoreRules say what of a directory is not sent to the builder: those of the Dockerfile's own ignore file, else of the directory's.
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

// made returns the image that the same inputs made before, if the agent or the cache still has it.
func (b *builder) made(repo, inputs string) (Result, bool, error) {
	tag, err := os.ReadFile(b.madeFile(inputs))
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

// madeFile holds the tag of what these inputs made.
func (b *builder) madeFile(inputs string) string { return filepath.Join(b.CacheDir, inputs+".made") }
