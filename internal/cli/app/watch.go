package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/archive"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	servicecmd "github.com/holdfast/holdfast/internal/cli/service"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// WatchCommand returns the command `holdfast watch`.
func WatchCommand(cli *command.CLI) *cobra.Command {
	var noUp, quiet bool
	cmd := &cobra.Command{
		Use:   "watch [SERVICE...]",
		Short: "Deploy, then apply file changes according to develop.watch until ctrl-c",
		Long: "The Compose file sets the action for each change. sync copies files into the running replicas,\n" +
			"rebuild builds and rolls out the service, and restart replaces its replicas. Synced files exist only\n" +
			"in the current replicas, so sync+restart also rebuilds the service.",
		Args: command.Args(0, -1), ValidArgsFunction: cli.Complete(-1, command.ServiceNames),
		RunE: func(cmd *cobra.Command, services []string) error {
			cli.Quiet = cli.Quiet || quiet
			if !noUp {
				if err := up(cmd.Context(), cli, upFlags{}, services); err != nil {
					return err
				}
			}
			return command.SilenceInterrupt(watchFiles(cmd.Context(), cli, services))
		},
	}
	cmd.Flags().BoolVar(&noUp, "no-up", false, "do not deploy first")
	cmd.Flags().BoolVar(&quiet, "quiet", false, "do not show build progress")
	command.NoopFlags(cmd, "prune=false")
	return cmd
}

// watch is one run of the command.
type watch struct {
	*command.CLI
	name   string // of the app
	rules  []*watchRule
	view   api.AppView                  // the newest
	synced map[string]map[string]string // by service: local files synced since the last build, by container path
	has    map[string]bool              // replicas that have all synced files
}

func watchFiles(ctx context.Context, cli *command.CLI, services []string) error {
	w, err := newWatch(ctx, cli, services)
	if err != nil {
		return err
	}
	files, err := newWatcher(w.rules)
	if err != nil {
		return err
	}
	defer files.notify.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	batches, views := make(chan []string), make(chan api.AppView)
	go func() { cancel(files.follow(ctx, batches)) }()
	go func() { cancel(w.follow(ctx, views)) }()
	cli.Printf("watching the files of %s; press ctrl-c to stop\n", w.name)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case changed := <-batches:
			err = w.take(ctx, changed)
		case w.view = <-views:
			err = w.spread(ctx, nil)
		}
		if err != nil && ctx.Err() == nil {
			cli.Note("%s %s", cli.ErrStyle().Red("holdfast:"), cli.Advise(err)) // the next change may fix it
		}
	}
}

// newWatch reads the rules of services and what they depend on.
func newWatch(ctx context.Context, cli *command.CLI, services []string) (*watch, error) {
	p, err := cli.LoadProject(ctx, services)
	if err != nil {
		return nil, err
	}
	copies, err := cli.Deployer(nil).CopiesFiles(ctx, p)
	if err != nil {
		return nil, err
	}
	w := &watch{CLI: cli, name: p.Name, synced: map[string]map[string]string{}, has: map[string]bool{}}
	for _, spec := range p.Deployment.Services {
		service := spec.Name
		src, built := p.Sources[service]
		w.synced[service] = map[string]string{}
		for _, rule := range p.Watch[service] {
			switch {
			case src.Site != nil:
				rule.Action = "rebuild" // there is no container to copy into
			case copies && slices.ContainsFunc(mountsOf(&spec, rule.Path), p.Copies):
				rule.Action = "rebuild" // only a deployment replaces the copy
			case !rebuilds(rule) && rule.Target != "" && len(mountsOf(&spec, rule.Path)) > 0:
				cli.Note("%s service %s has %s mounted: changes appear without a sync", cli.ErrStyle().Yellow("note:"), service, rule.Path)
				continue
			case !built && rebuilds(rule):
				return nil, command.Usagef("service %s: develop.watch: %s %s: the service has no build section: mount the files, and use restart", service, rule.Action, rule.Path)
			}
			r, err := newWatchRule(service, rule, src)
			if err != nil {
				return nil, err
			}
			w.rules = append(w.rules, r)
			if rule.InitialSync {
				if err := r.all(w.synced[service]); err != nil {
					return nil, err
				}
			}
		}
	}
	if len(w.rules) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "nothing to watch: no service of %s has develop.watch", p.Name)
	}
	return w, nil
}

// mountsOf returns the service's bind mounts that contain the local file or directory.
func mountsOf(spec *holdfast.Spec, file string) []holdfast.Mount {
	return slices.DeleteFunc(slices.Clone(spec.Mounts), func(m holdfast.Mount) bool {
		_, inside := belowOf(m.Source, file)
		return m.Type != "bind" || !inside
	})
}

// rebuilds reports whether a rule requires a new image. A restart does: it replaces the replicas,
// which loses the synced files.
func rebuilds(r holdfast.WatchRule) bool { return r.Action == "rebuild" || r.Action == "sync+restart" }

// all adds the rule's files to synced.
func (r *watchRule) all(synced map[string]string) error {
	return filepath.WalkDir(r.Path, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return command.Usagef("watch: %s", err)
		}
		if below, ok := r.takes(file); ok && !d.IsDir() {
			synced[path.Join(r.Target, filepath.ToSlash(below))] = file
		}
		return nil
	})
}

// follow sends the app's state on views after each change.
func (w *watch) follow(ctx context.Context, views chan<- api.AppView) error {
	for v, err := range w.API().WatchApp(ctx, w.name, 0) {
		if err != nil {
			return err
		}
		select {
		case views <- v:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "app %s was removed", w.name)
}

// take applies the watch rules to the changed files.
func (w *watch) take(ctx context.Context, changed []string) error {
	rebuild, restart := map[string]bool{}, map[string]bool{}
	fresh, exec := map[string]map[string]string{}, map[string][]*holdfast.Hook{}
	for _, r := range w.rules {
		for _, file := range changed {
			below, ok := r.takes(file)
			switch {
			case !ok:
			case rebuilds(r.WatchRule):
				rebuild[r.service] = true
			case r.Action == "restart":
				restart[r.service] = true
			case below == "." && !isFile(file): // a directory was removed or recreated; its target may hold files that were not synced
			default:
				if fresh[r.service] == nil {
					fresh[r.service] = map[string]string{}
				}
				fresh[r.service][path.Join(r.Target, filepath.ToSlash(below))] = file
				if r.Exec != nil && !slices.Contains(exec[r.service], r.Exec) {
					exec[r.service] = append(exec[r.service], r.Exec)
				}
			}
		}
	}
	var failed []error
	if len(rebuild) > 0 {
		for service := range rebuild {
			w.synced[service] = map[string]string{} // the new image has it
			delete(fresh, service)
		}
		failed = append(failed, up(ctx, w.CLI, upFlags{noDeps: true}, slices.Sorted(maps.Keys(rebuild))))
	}
	for service, files := range fresh {
		maps.Copy(w.synced[service], files)
	}
	failed = append(failed, w.spread(ctx, fresh))
	if len(restart) > 0 {
		failed = append(failed, servicecmd.ChangeInApp(ctx, w.CLI, w.name, slices.Sorted(maps.Keys(restart)), servicecmd.Options{}, (&servicecmd.GraceFlag{}).Bind(w.API().Restart)))
	}
	for service := range exec {
		for _, r := range w.replicas(service) {
			for _, h := range exec[service] {
				failed = append(failed, w.run(ctx, r, api.ExecSpec{Args: h.Command, Env: h.Env, User: h.User, WorkingDir: h.WorkingDir, Privileged: h.Privileged}))
			}
		}
	}
	return errors.Join(failed...)
}

func isFile(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && !info.IsDir()
}

// replicas are those of a service that have a container.
func (w *watch) replicas(service string) (ids []string) {
	for _, r := range replicacmd.InService([]api.AppView{w.view}, service) {
		if !r.Status.State.Before(holdfast.Starting) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// spread copies fresh files, which are already in synced, to their services' replicas. New replicas
// get all synced files.
func (w *watch) spread(ctx context.Context, fresh map[string]map[string]string) error {
	var failed []error
	for _, service := range slices.Sorted(maps.Keys(w.synced)) {
		for _, id := range w.replicas(service) {
			files := fresh[service]
			if !w.has[id] {
				files = w.synced[service]
			}
			err := w.send(ctx, id, files)
			w.has[id] = err == nil
			failed = append(failed, err)
		}
	}
	return errors.Join(failed...)
}

// send copies files to a replica and deletes those that no longer exist locally.
func (w *watch) send(ctx context.Context, replica string, files map[string]string) error {
	if len(files) == 0 {
		return nil
	}
	there, gone := map[string]string{}, []string{"rm", "-rf", "--"}
	for _, target := range slices.Sorted(maps.Keys(files)) {
		if _, err := os.Lstat(files[target]); errors.Is(err, fs.ErrNotExist) {
			gone = append(gone, target)
		} else {
			there[target] = files[target]
		}
	}
	var err error
	if len(gone) > 3 {
		err = w.run(ctx, replica, api.ExecSpec{Args: gone, User: "0"})
	}
	if len(there) > 0 {
		out, in := io.Pipe()
		go func() { in.CloseWithError(archive.PackFiles(in, there)) }()
		err = errors.Join(err, w.API().CopyTo(ctx, replica, "/", out))
	}
	if err != nil {
		return fmt.Errorf("sync to %s: %w", replica, err)
	}
	w.Printf("%s: %s synced\n", replica, output.Plural(len(files), "file"))
	return nil
}

// run runs a command in a replica and prints what it writes.
func (w *watch) run(ctx context.Context, replica string, spec api.ExecSpec) error {
	p, err := w.API().Exec(ctx, replica, spec)
	if err != nil {
		return err
	}
	_ = p.Stdin().Close()
	var exit *command.ExitError
	if err := (replicacmd.Session{}).Run(ctx, w.CLI, p); errors.As(err, &exit) {
		return fmt.Errorf("%s in %s exited with code %d", spec.Args[0], replica, exit.Code)
	} else if err != nil {
		return err
	}
	return nil
}
