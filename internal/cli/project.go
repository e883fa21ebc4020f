package cli

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// project calls loadProject and prints the project's warnings.
func (a *app) project(ctx context.Context, services []string) (*compose.Project, error) {
	p, err := a.loadProject(ctx, services)
	if err == nil {
		a.notes(p)
	}
	return p, err
}

// loadProject loads the Compose files named by the flags, or the default ones. If services is not
// empty, it keeps only those.
func (a *app) loadProject(ctx context.Context, services []string) (*compose.Project, error) {
	opt := a.loadOptions(ctx)
	opt.ProjectName = a.name
	opt.Services = services
	return a.Load(ctx, opt)
}

// loadOptions returns the options that the flags set, for the cluster's platform.
func (a *app) loadOptions(ctx context.Context) compose.Options {
	opt := a.load
	opt.Env = os.Environ()
	opt.Platform = func() string {
		arch, err := a.deployer(nil).Arch(ctx)
		if err != nil {
			return "" // config needs no cluster, and other commands report the error themselves
		}
		return "linux/" + arch
	}
	return opt
}

func (a *app) notes(p *compose.Project) {
	for _, n := range p.Notes {
		a.note("%s %s", a.errStyle().yellow("note:"), n)
	}
}

// appView returns the current app.
func (a *app) appView(ctx context.Context) (api.AppView, error) {
	name, err := a.appName(ctx)
	if err != nil {
		return api.AppView{}, err
	}
	return a.api().App(ctx, name)
}

// appName returns the current app's name. It tries --app, HOLDFAST_APP, the Compose files, and
// finally the only deployed app.
func (a *app) appName(ctx context.Context) (string, error) {
	name, err := a.maybeAppName(ctx)
	if err != nil || name != "" {
		return name, err
	}
	apps, err := a.apps(ctx)
	if err != nil {
		return "", err
	}
	switch len(apps) {
	case 0:
		return "", holdfast.Errorf(holdfast.ErrNotFound, "no app is deployed: start one with holdfast up")
	case 1:
		return apps[0].Name, nil
	}
	names := make([]string, len(apps))
	for i, v := range apps {
		names[i] = v.Name
	}
	return "", usage("which app? name one with --app: %s", strings.Join(names, ", "))
}

// maybeAppName returns the app named by the flags, the environment or the Compose files, or "".
func (a *app) maybeAppName(ctx context.Context) (string, error) {
	if a.name != "" {
		return a.name, nil
	}
	if name := cmp.Or(a.Getenv("HOLDFAST_APP"), a.Getenv("COMPOSE_PROJECT_NAME")); name != "" {
		return name, nil
	}
	if len(a.load.Files) == 0 && a.Getenv("COMPOSE_FILE") == "" && !composeFileNear(a.load.ProjectDir) {
		return "", nil
	}
	p, err := a.Load(ctx, a.loadOptions(ctx))
	if err != nil {
		// A file that does not load now may have been deployed before: its app can still be named.
		return "", errors.Join(err, usage("name the app with --app to skip loading the Compose file"))
	}
	return p.Name, nil
}

// composeFileNear reports whether dir or a parent of it has a Compose file under one of its usual names.
func composeFileNear(dir string) bool {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return false
	}
	for {
		for _, name := range []string{"compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"} {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
				return true
			}
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return false
		}
		dir = parent
	}
}
