package command

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// NodeNamer returns a replacer from node IDs to names. IDs stay for nodes that share a name, and
// for all nodes if the request fails.
func (cli *CLI) NodeNamer(ctx context.Context) *strings.Replacer {
	nodes, err := cli.API().Nodes(ctx)
	if err != nil {
		return strings.NewReplacer()
	}
	holders := map[string]int{}
	for _, n := range nodes {
		holders[n.Name]++
	}
	var pairs []string
	for _, n := range nodes {
		if n.ID != "" && n.Name != "" && holders[n.Name] == 1 {
			pairs = append(pairs, n.ID, n.Name)
		}
	}
	return strings.NewReplacer(pairs...)
}

// LoadProjectWithNotes calls LoadProject and prints the project's warnings.
func (cli *CLI) LoadProjectWithNotes(ctx context.Context, services []string) (*compose.Project, error) {
	p, err := cli.LoadProject(ctx, services)
	if err == nil {
		cli.PrintProjectNotes(p)
	}
	return p, err
}

// LoadProject loads the Compose files named by the flags, or the default ones. If services is not
// empty, it keeps only those.
func (cli *CLI) LoadProject(ctx context.Context, services []string) (*compose.Project, error) {
	opt := cli.LoadOptions(ctx)
	opt.ProjectName = cli.App
	opt.Services = services
	return cli.Load(ctx, opt)
}

// LoadOptions returns the options that the flags set, for the cluster's platform.
func (cli *CLI) LoadOptions(ctx context.Context) compose.Options {
	opt := cli.Compose
	opt.Env = os.Environ()
	opt.Platform = func() string {
		arch, err := cli.Deployer(nil).Arch(ctx)
		if err != nil {
			return "" // config needs no cluster, and other commands report the error themselves
		}
		return "linux/" + arch
	}
	return opt
}

// PrintProjectNotes prints the loader's remarks on p to standard error.
func (cli *CLI) PrintProjectNotes(p *compose.Project) {
	for _, n := range p.Notes {
		cli.Note("%s %s", cli.ErrStyle().Yellow("note:"), n)
	}
}

// AppView returns the current app.
func (cli *CLI) AppView(ctx context.Context) (api.AppView, error) {
	name, err := cli.AppName(ctx)
	if err != nil {
		return api.AppView{}, err
	}
	return cli.API().App(ctx, name)
}

// AppName returns the current app's name. It tries --app, HOLDFAST_APP, the Compose files, and
// finally the only deployed app.
func (cli *CLI) AppName(ctx context.Context) (string, error) {
	name, err := cli.MaybeAppName(ctx)
	if err != nil || name != "" {
		return name, err
	}
	apps, err := cli.Apps(ctx)
	if err != nil {
		return "", err
	}
	switch len(apps) {
	case 0:
		return "", holdfast.Errorf(holdfast.ErrNotFound, "no app is deployed: start one with holdfast up")
	case 1:
		return apps[0].Name, nil
	}
	names := NamesOf(apps, func(v api.AppView) string { return v.Name })
	return "", Usagef("which app? name one with --app: %s", strings.Join(names, ", "))
}

// MaybeAppName returns the app named by the flags, the environment or the Compose files, or "".
func (cli *CLI) MaybeAppName(ctx context.Context) (string, error) {
	if cli.App != "" {
		return cli.App, nil
	}
	if name := cmp.Or(cli.Getenv("HOLDFAST_APP"), cli.Getenv("COMPOSE_PROJECT_NAME")); name != "" {
		return name, nil
	}
	if len(cli.Compose.Files) == 0 && cli.Getenv("COMPOSE_FILE") == "" && !composeFileNear(cli.Compose.ProjectDir) {
		return "", nil
	}
	p, err := cli.Load(ctx, cli.LoadOptions(ctx))
	if err != nil {
		// A file that does not load now may have been deployed before: its app can still be named.
		return "", errors.Join(err, Usagef("name the app with --app to skip loading the Compose file"))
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

// NetworkAppSuffix is the name suffix of the placeholder app that stores a standalone network. The app
// has no services, and the name is not a valid Compose project name.
const NetworkAppSuffix = ".network"

// Apps returns the apps that users deployed, without network placeholders.
func (cli *CLI) Apps(ctx context.Context) ([]api.AppView, error) {
	all, err := cli.API().Apps(ctx)
	return slices.DeleteFunc(all, func(v api.AppView) bool { return strings.HasSuffix(v.Name, NetworkAppSuffix) }), err
}

// AppViews returns the selected app, or all apps.
func (cli *CLI) AppViews(ctx context.Context) ([]api.AppView, error) {
	name, err := cli.MaybeAppName(ctx)
	if err != nil {
		return nil, err
	}
	if name == "" {
		return cli.Apps(ctx)
	}
	v, err := cli.API().App(ctx, name)
	return []api.AppView{v}, err
}

// Services returns the services of AppViews that keep accepts; a nil keep accepts all. If names is not empty, it returns only those,
// and an unknown name is an error.
func (cli *CLI) Services(ctx context.Context, names []string, keep func(api.ServiceView) bool) ([]api.ServiceView, error) {
	views, err := cli.AppViews(ctx)
	if err == nil {
		views, err = OnlyServices(views, names)
	}
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(ServicesOf(views), func(s api.ServiceView) bool { return keep != nil && !keep(s) }), nil
}

// ServicesOf returns the services of all views. The result is never nil, so that it encodes as [].
func ServicesOf(views []api.AppView) []api.ServiceView {
	all := []api.ServiceView{}
	for _, v := range views {
		all = append(all, v.Services...)
	}
	return all
}

// OnlyServices keeps only the named services. An unknown name is an error.
func OnlyServices(views []api.AppView, names []string) ([]api.AppView, error) {
	if len(names) == 0 {
		return views, nil
	}
	known := NamesOf(ServicesOf(views), func(s api.ServiceView) string { return s.Name })
	for _, n := range names {
		if err := CheckName("service", n, known); err != nil {
			return nil, err
		}
	}
	for i, v := range views {
		views[i].Services = nil
		for _, s := range v.Services {
			if slices.Contains(names, s.Name) {
				views[i].Services = append(views[i].Services, s)
			}
		}
	}
	return views, nil
}
