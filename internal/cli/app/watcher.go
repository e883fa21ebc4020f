package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"
	"github.com/moby/patternmatcher"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/image/build"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// watchRule is a service's watch rule with compiled patterns.
type watchRule struct {
	holdfast.WatchRule
	service         string
	include, ignore *patternmatcher.PatternMatcher
	context         string                         // the service's build context; "" if none
	unsent          *patternmatcher.PatternMatcher // files excluded from the build context
}

// ignoredFiles matches editor and Git files, which are always ignored.
var ignoredFiles = []string{"**/.git", "**/*~", "**/.*.sw?", "**/4913", "**/.#*", "**/#*#", "**/___jb_*___"}

func newWatchRule(service string, r holdfast.WatchRule, src holdfast.ImageSource) (*watchRule, error) {
	out := &watchRule{WatchRule: r, service: service}
	var err error
	if out.include, err = patternmatcher.New(r.Include); err != nil {
		return nil, command.Usagef("service %s: develop.watch.include: %s", service, err)
	}
	if out.ignore, err = patternmatcher.New(slices.Concat(ignoredFiles, r.Ignore)); err != nil {
		return nil, command.Usagef("service %s: develop.watch.ignore: %s", service, err)
	}
	if b := src.Build; b != nil && filepath.IsAbs(b.Context) {
		out.context = b.Context
		if out.unsent, err = build.IgnoreRules(b.Context, filepath.Join(b.Context, cmp.Or(b.Dockerfile, "Dockerfile"))); err != nil {
			return nil, fmt.Errorf("service %s: %w", service, err)
		}
	}
	return out, nil
}

// enters reports whether the rule may match a file or a directory's contents. below is relative to
// the rule's path, and "." for the path itself.
func (r *watchRule) enters(file string) (below string, ok bool) {
	below, inside := belowOf(r.Path, file)
	if !inside || below == "." {
		return below, inside
	}
	if ignored, err := r.ignore.MatchesOrParentMatches(below); err != nil || ignored {
		return "", false
	}
	if sent, inside := belowOf(r.context, file); inside && r.context != "" {
		if ignored, err := r.unsent.MatchesOrParentMatches(sent); err != nil || ignored {
			return "", false
		}
	}
	return below, true
}

// takes reports whether the rule matches a file.
func (r *watchRule) takes(file string) (below string, ok bool) {
	below, ok = r.enters(file)
	if !ok || below == "." || len(r.Include) == 0 {
		return below, ok
	}
	included, err := r.include.MatchesOrParentMatches(below)
	return below, err == nil && included
}

func belowOf(dir, file string) (below string, inside bool) {
	below, err := filepath.Rel(dir, file)
	return below, err == nil && below != ".." && !strings.HasPrefix(below, "../")
}

// watcher reports changes to the files that rules match.
type watcher struct {
	notify *fsnotify.Watcher
	rules  []*watchRule
}

func newWatcher(rules []*watchRule) (*watcher, error) {
	notify, err := fsnotify.NewWatcher()
	if err != nil {
		return nil, fmt.Errorf("watch files: %w", err)
	}
	w := &watcher{notify, rules}
	for _, r := range rules {
		_, err = w.add(r.Path)
		if err == nil {
			err = notify.Add(filepath.Dir(r.Path)) // watch the parent: editors and Git replace files by renaming
		}
		if err != nil {
			notify.Close()
			return nil, command.Usagef("watch %s: %s", r.Path, err)
		}
	}
	return w, nil
}

// add watches the directories at and below path, and returns the files.
func (w *watcher) add(path string) (files []string, err error) {
	err = filepath.WalkDir(path, func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case !d.IsDir():
			files = append(files, p)
		case !w.any((*watchRule).enters, p):
			return fs.SkipDir
		default:
			err = w.notify.Add(p)
		}
		if p != path && errors.Is(err, fs.ErrNotExist) {
			return nil // it has gone since its directory was read
		}
		return err
	})
	return files, err
}

// debounceInterval is the debounce interval. Editors and Git write many files at once.
const debounceInterval = 200 * time.Millisecond

// next waits until changes settle and returns the files changed since the last call, sorted. Some
// may have been deleted.
func (w *watcher) next(ctx context.Context) ([]string, error) {
	changed := map[string]bool{}
	var quiet <-chan time.Time
	for {
		var files, made []string
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case err := <-w.notify.Errors:
			if !errors.Is(err, fsnotify.ErrEventOverflow) {
				return nil, fmt.Errorf("watch files: %w", err)
			}
			for _, r := range w.rules { // events were lost, so anything may have changed
				made = append(made, r.Path)
			}
		case <-quiet:
			return slices.Sorted(maps.Keys(changed)), nil
		case e := <-w.notify.Events:
			switch {
			case e.Has(fsnotify.Create):
				made = []string{e.Name}
			case e.Op != fsnotify.Chmod:
				files = []string{e.Name}
			}
		}
		for _, path := range made {
			found, err := w.add(path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, fmt.Errorf("watch files: %w", err)
			}
			files = append(files, found...)
		}
		for _, f := range files {
			if w.any((*watchRule).takes, f) {
				changed[f] = true
				quiet = time.After(debounceInterval)
			}
		}
	}
}

// follow sends batches of changed files.
func (w *watcher) follow(ctx context.Context, batches chan<- []string) error {
	for {
		changed, err := w.next(ctx)
		if err != nil {
			return err
		}
		select {
		case batches <- changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// any reports whether any rule matches a file.
func (w *watcher) any(is func(*watchRule, string) (string, bool), file string) bool {
	return slices.ContainsFunc(w.rules, func(r *watchRule) bool {
		_, ok := is(r, file)
		return ok
	})
}
