package mysql

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/database/backup"
)

// WriteBase implements backup.Source. The copy passes through the state directory.
func (e *Engine) WriteBase(ctx context.Context, w io.Writer) (backup.Base, error) {
	s := e.source.Load()
	if s == nil {
		return backup.Base{}, errors.New("the server is no longer the primary")
	}
	base := backup.Base{Version: e.version}
	err := e.withScratch("backup", func(dir string) error {
		if !e.hasRoomForCopy() {
			return errors.New("the primary's disk has no room for a temporary copy of the data")
		}
		err := e.whileCopying(ctx, s, func(ctx context.Context) (err error) {
			base.Finished, err = e.copyLocally(ctx, filepath.Join(dir, "data"))
			return err
		})
		if err != nil {
			return err
		}
		state, err := os.OpenRoot(e.StateDir)
		if err != nil {
			return err
		}
		defer state.Close()
		data, err := state.OpenRoot("backup/data")
		if err != nil {
			return err
		}
		defer data.Close()
		out := tar.NewWriter(w)
		if err := out.AddFS(data.FS()); err != nil {
			return err
		}
		return out.Close()
	})
	return base, err
}

// withScratch runs f with an empty directory of the server's user in the state directory. It is safe for concurrent use with
// different names.
func (e *Engine) withScratch(name string, f func(dir string) error) error {
	state, err := os.OpenRoot(e.StateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	if err := errors.Join(state.RemoveAll(name), state.Mkdir(name, 0o700), e.Own(state, name)); err != nil {
		return err
	}
	return errors.Join(f(filepath.Join(e.StateDir, name)), state.RemoveAll(name))
}

// whileCopying runs f, which copies the primary's data, once no other copy is in progress. f's context ends when the member
// stops being the primary. It is safe for concurrent use.
func (e *Engine) whileCopying(ctx context.Context, s *source, f func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ended, cancel)()
	select {
	case s.copying <- struct{}{}:
		defer func() { <-s.copying }()
	case <-ctx.Done():
		return ctx.Err()
	}
	problem, err := e.uncopyable(ctx)
	if err != nil {
		return err
	}
	if problem != "" {
		return errors.New(problem)
	}
	return f(ctx)
}

// uncopyable describes a table whose rows a copy would lack, or returns "". It is safe for concurrent use.
func (e *Engine) uncopyable(ctx context.Context) (problem string, _ error) {
	err := e.scan(ctx, `SELECT table_schema AS db, table_name AS name, engine AS kind FROM information_schema.tables WHERE engine NOT IN (`+e.traits().engines+`)
		AND table_schema NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') LIMIT 1`, func(r row) {
		problem = fmt.Sprintf("standbys and backups cannot be copied, because table %s.%s uses %s: convert it with ALTER TABLE … ENGINE=InnoDB",
			r["db"], r["name"], r["kind"])
	})
	return problem, err
}

// hasRoomForCopy reports whether the disk can hold the data a second time, without its logs, and a tenth more. It is safe for
// concurrent use.
func (e *Engine) hasRoomForCopy() bool {
	var size uint64
	_ = fs.WalkDir(e.Data.FS(), ".", func(name string, entry fs.DirEntry, err error) error { // files come and go
		if err == nil && !strings.HasPrefix(name, binaryLog+".") && !strings.HasPrefix(name, relayLog+".") {
			if info, err := entry.Info(); err == nil {
				size += uint64(info.Size())
			}
		}
		return nil
	})
	return e.Free() > size+size/10
}
