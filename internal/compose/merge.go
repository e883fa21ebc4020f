package compose

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// merge has compose-go merge the files into l.model and l.project. Its errors become problems with
// a location.
func (l *loading) merge(ctx context.Context) {
	var err error
	quietly(l.warn, func() { err = l.mergeFiles(ctx) })
	if err == nil || ctx.Err() != nil {
		return
	}
	l.project = nil
	if len(l.problems) == 0 {
		l.mergeProblem(err)
	}
}

// options configures compose-go's loader, and skips the steps that this package does itself.
func (l *loading) options(o *loader.Options) {
	o.SetProjectName(l.projectName())
	o.ResolvePaths = true
	o.SkipNormalization = true
	o.SkipConsistencyCheck = true
	o.SkipResolveEnvironment = true
	o.SkipResolveLabels = true
	o.Profiles = l.profiles
}

// projectName returns the app's name from the options or the environment, or else the directory's
// name and false.
func (l *loading) projectName() (string, bool) {
	if l.opt.ProjectName != "" {
		return l.opt.ProjectName, true
	}
	if n := l.env["COMPOSE_PROJECT_NAME"]; n != "" {
		return n, true
	}
	return loader.NormalizeProjectName(baseName(l.dir)), false
}

func baseName(dir string) string { return dir[strings.LastIndexByte(dir, '/')+1:] }

func (l *loading) mergeFiles(ctx context.Context) (err error) {
	defer func() {
		// compose-go's type assertions can panic on input that its schema allows
		if r := recover(); r != nil {
			err = fmt.Errorf("the files cannot be merged: %v", r)
		}
	}()
	model, err := loader.LoadModelWithContext(ctx, l.details, l.options)
	if err != nil {
		return err
	}
	name := loader.NormalizeProjectName(l.details.Environment["COMPOSE_PROJECT_NAME"])
	if name == "" {
		return errors.New("the app has no name: give it one with a top-level name key or -p")
	}
	l.model = clone(model).(map[string]any)
	l.scanKeys()
	model["name"] = name
	if model, err = loader.Normalize(model, l.details.Environment); err != nil {
		return err
	}
	opts := loader.ToOptions(&l.details, []func(*loader.Options){l.options})
	opts.SetProjectName(name, true)
	l.project, err = loader.ModelToProject(model, opts, l.details)
	return err
}

// clone copies a tree of maps and lists.
func clone(v any) any {
	switch v := v.(type) {
	case map[string]any:
		out := maps.Clone(v)
		for k, e := range out {
			out[k] = clone(e)
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i, e := range v {
			out[i] = clone(e)
		}
		return out
	}
	return v
}

// warn turns a compose-go warning into a note, except for those that checkFiles already notes with
// a line number.
func (l *loading) warn(text string) {
	if strings.Contains(text, "variable is not set") || strings.Contains(text, "`version` is obsolete") {
		return
	}
	l.notes = append(l.notes, Note{Message: text})
}

var (
	interpolateError = regexp.MustCompile(`(?s)^error while interpolating (\S+): (?:failed to cast to expected type: )?(.*)$`)
	formatError      = regexp.MustCompile(`(?s)^invalid interpolation format for (\S+)\.\n.*\n(.*)$`)
	validatingError  = regexp.MustCompile(`(?s)^validating .*?: (\S+) (.*)$`)
	pathError        = regexp.MustCompile(`^((?:services|jobs|networks|volumes|configs|secrets|models|include)[.\[]\S*[^:\s]):? (.*)$`)
	decodeError      = regexp.MustCompile(`'((?:services|jobs|networks|volumes|configs|secrets)[.\[][^']*)'`)
)

// mergeProblem records a compose-go error at the path named in its message.
func (l *loading) mergeProblem(err error) {
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) && len(joined.Unwrap()) > 1 && strings.Contains(err.Error(), "interpolat") {
		for _, e := range joined.Unwrap() {
			l.mergeProblem(e)
		}
		return
	}
	text := err.Error()
	for _, form := range []*regexp.Regexp{interpolateError, formatError, validatingError, pathError} {
		if m := form.FindStringSubmatch(text); m != nil {
			at := parsePath(m[1])
			l.invalid(at, "", "%s", strings.TrimSpace(m[2]))
			return
		}
	}
	if m := decodeError.FindStringSubmatch(text); m != nil {
		l.invalid(parsePath(m[1]), "", "%s", text)
		return
	}
	l.problems = append(l.problems, Problem{File: l.files.docs[0].name, Reason: text, Kind: holdfast.ErrInvalid})
}

// parsePath reads a path as compose-go writes it: services.web.ports.0, services[web].cpus, services.web.ports.[].
func parsePath(text string) keyPath {
	return strings.FieldsFunc(strings.ReplaceAll(text, "]", ""), func(r rune) bool { return r == '.' || r == '[' })
}
