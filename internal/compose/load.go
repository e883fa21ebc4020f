package compose

import (
	"context"
	"io"
	"runtime"
	"sync"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Options configures Load.
type Options struct {
	// Files are the Compose files, merged in order; "-" is Stdin. The default is COMPOSE_FILE from
	// Env, or else compose.yaml (with compose.override.yaml) in ProjectDir, the current directory
	// or the nearest parent that has one.
	Files []string
	// ProjectName is the app's name. The default is COMPOSE_PROJECT_NAME from Env, the files' name
	// key, or the directory's name.
	ProjectName string
	// ProjectDir is the base for relative paths. The default is the directory of the first file.
	ProjectDir string
	// EnvFiles replace the .env file of the project directory.
	EnvFiles []string
	// Profiles lists the profiles to activate. The default is COMPOSE_PROFILES from Env.
	Profiles []string
	// Services, if not empty, restricts the app to these services and jobs and their dependencies.
	Services []string
	// Override is a Compose document with settings from the command line. It is merged last.
	Override []byte
	// Env is the environment for interpolation, "NAME=value"; usually os.Environ().
	Env []string
	// Stdin is read for the file "-". The default is os.Stdin.
	Stdin io.Reader
	// Platform returns the nodes' platform, such as "linux/amd64". It is called only if the files
	// name a platform. If it returns "", any platform is accepted. The default is "linux/" and this
	// program's architecture.
	Platform func() string
}

// Project is a loaded app.
type Project struct {
	Name       string
	Dir        string                          // absolute project directory
	Files      []string                        // absolute Compose files that were merged, in order
	Deployment holdfast.Deployment             // images are not pinned to digests yet
	Sources    map[string]holdfast.ImageSource // by service, for images that must be built
	Watch      map[string][]holdfast.WatchRule // by service
	Notes      []Note                          // sorted by location

	loaded    *loading
	defaulted map[string][]string // by service: paths in the Spec that were set by defaults
}

// Load reads Compose files. The result is deterministic and depends only on the options and the
// files that they name. Errors in the files' content are returned together as Problems. Other
// errors concern reading the files.
func Load(ctx context.Context, opt Options) (*Project, error) {
	if opt.Platform == nil {
		opt.Platform = func() string { return "linux/" + runtime.GOARCH }
	}
	opt.Platform = sync.OnceValue(opt.Platform)
	registerRaw()
	l := &loading{opt: opt}
	if err := l.open(); err != nil {
		return nil, err
	}
	l.checkFiles()
	if !l.broken {
		l.merge(ctx)
	}
	var out *Project
	if l.project != nil {
		l.checkNames()
		l.selectServices()
		out = l.convert()
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if len(l.problems) > 0 {
		return nil, l.problems.sorted().limited()
	}
	out.Notes = SortNotes(l.notes)
	return out, nil
}

// loading is the state of one Load.
type loading struct {
	opt      Options
	dir      string            // project directory
	env      map[string]string // for interpolation
	profiles []string
	details  types.ConfigDetails
	files    *files
	problems Problems
	notes    []Note
	// broken means that the files cannot be merged.
	broken bool
	// cutPaths are the invalid paths removed before merging. Their absence from the merged model is
	// not reported again.
	cutPaths []string
	cuts     []*yaml.Node // the invalid nodes of the main files
	checking *checker     // set while a document is checked
	// model is the merged files in compose-go's canonical form, before normalization adds defaults.
	model   map[string]any
	refused Problems       // refused keys, including those of inactive services
	remarks []Note         // noted keys, including those of inactive services
	project *types.Project // nil when merging failed
	// expanded holds the volumes that a templated one stands for, by its key and then by theirs.
	expanded map[string]map[string]holdfast.Volume

	replication holdfast.Replication     // the default of the volumes
	contents    map[string]holdfast.File // of the secrets and configs that are used, by name and digest
}

// has reports whether the files set the key at p.
func (l *loading) has(p keyPath) bool {
	_, ok := lookup(l.model, p)
	return ok
}
