package agent

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// runStatic runs the lifecycle of a static site replica, which has no container. Its files are
// unpacked for the node's gateway, and remain until the replica is stopped and drained.
func (t *task) runStatic(ctx context.Context) {
	if t.status.State == "" {
		t.report(holdfast.Preparing, "")
	}
	if err := t.unpackSite(ctx); err != nil {
		if ctx.Err() == nil {
			t.endStatic(holdfast.Failed, fmt.Sprintf("unpack files: %v", err))
		}
		return
	}
	if t.status.Started.IsZero() {
		t.status.Started = t.agent.now()
	}
	if !closed(t.stop) {
		t.setReady(true, "")
	}
	select {
	case <-ctx.Done():
		return // the files stay; the next agent takes them over
	case <-t.stop:
	}
	t.status.Ready = false
	if t.spec.Routed() && !closed(t.kill) {
		t.report(holdfast.Draining, t.stopReason)
		t.waitDrained(ctx, t.drainTime(), nil)
	}
	if ctx.Err() == nil {
		t.endStatic(holdfast.Stopped, t.stopReason)
	}
}

func (t *task) endStatic(state holdfast.State, reason string) {
	t.status.Ready, t.status.Finished = false, t.agent.now()
	t.report(state, reason)
	if err := t.agent.sites.release(t.siteDigest(), t.replica.ID); err != nil {
		t.log.Warn("remove files of static site", "err", err)
	}
}

// unpackSite ensures that the site's files are on this node. A stop request cancels it.
func (t *task) unpackSite(ctx context.Context) error {
	ctx, cancel := until(ctx, t.stop)
	defer cancel()
	digest := t.siteDigest()
	if digest == "" {
		return holdfast.Errorf(holdfast.ErrInvalid, "image %s has no digest", t.spec.Image)
	}
	err := t.agent.sites.acquire(ctx, digest, t.replica.ID, func(ctx context.Context, dir string) error {
		image, err := t.agent.images.Ensure(ctx, t.spec.Image, t.spec.PullPolicy)
		if err != nil {
			return err
		}
		return volume.FromImage(image.Rootfs.EROFS, image.Rootfs.Dirs, "/")(ctx, dir)
	})
	if err != nil && closed(t.stop) {
		return nil // the caller handles the stop
	}
	return err
}

func (t *task) siteDigest() string { return siteDigest(t.spec.Image) }

// siteDigest is the digest of a pinned image, in hex; "" for others.
func siteDigest(image string) string {
	_, digest, _ := strings.Cut(image, "@sha256:")
	if strings.ContainsAny(digest, "/.") {
		return ""
	}
	return digest
}

// sites manages the directories of unpacked static sites, by image digest. A directory is created
// atomically and exists as long as a replica uses it.
type sites struct {
	dir string

	mu    sync.Mutex
	users map[string]*siteUsers
}

type siteUsers struct {
	unpacking sync.Mutex
	replicas  []string
}

// acquire records that replica uses the site, and creates its directory with fill if necessary.
func (s *sites) acquire(ctx context.Context, digest, replica string, fill volume.Populate) error {
	s.mu.Lock()
	if s.users == nil {
		s.users = map[string]*siteUsers{}
	}
	u := s.users[digest]
	if u == nil {
		u = &siteUsers{}
		s.users[digest] = u
	}
	if !slices.Contains(u.replicas, replica) {
		u.replicas = append(u.replicas, replica)
	}
	s.mu.Unlock()
	u.unpacking.Lock()
	defer u.unpacking.Unlock()
	final := filepath.Join(s.dir, digest)
	if _, err := os.Stat(final); err == nil {
		return nil
	}
	return s.unpack(ctx, final, fill)
}

// unfinished is the suffix of directories that are being created or deleted.
const unfinished = ".partial"

func (s *sites) unpack(ctx context.Context, final string, fill volume.Populate) error {
	partial := final + unfinished
	if err := os.RemoveAll(partial); err != nil {
		return err
	}
	if err := os.MkdirAll(partial, 0o700); err != nil {
		return err
	}
	if err := fill(ctx, partial); err != nil {
		return err
	}
	if err := MakeReadable(partial); err != nil {
		return fmt.Errorf("let the gateway read the files: %w", err)
	}
	d, err := os.Open(partial)
	if err != nil {
		return err
	}
	defer d.Close()
	if err := unix.Syncfs(int(d.Fd())); err != nil {
		return fmt.Errorf("write to disk: %w", err)
	}
	return os.Rename(partial, final)
}

// MakeReadable makes dir and everything in it world-readable, regardless of the image's modes,
// because the gateway does not run as root. The parent directories control access.
func MakeReadable(dir string) error {
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.IsDir() && !e.Type().IsRegular() {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		need := fs.FileMode(0o004)
		if e.IsDir() {
			need = 0o005
		}
		if info.Mode()&need == need {
			return nil
		}
		return os.Chmod(path, info.Mode()|need)
	})
}

// release records that replica no longer uses the site, and removes the directory after the last
// user. It is idempotent.
func (s *sites) release(digest, replica string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.users[digest]
	if u == nil {
		return nil
	}
	u.replicas = slices.DeleteFunc(u.replicas, func(id string) bool { return id == replica })
	if len(u.replicas) > 0 {
		return nil
	}
	delete(s.users, digest)
	return s.remove(digest)
}

func (s *sites) remove(name string) error {
	gone := filepath.Join(s.dir, strings.TrimSuffix(name, unfinished)+unfinished)
	if !strings.HasSuffix(name, unfinished) {
		if err := os.Rename(filepath.Join(s.dir, name), gone); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	return os.RemoveAll(gone)
}

// sweep removes the directories that no replica on this node will use.
func (s *sites) sweep(snap *store.Snapshot, node string) error {
	entries, err := os.ReadDir(s.dir)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("sweep static sites: %w", err)
	}
	used := map[string]bool{}
	for id, r := range snap.Replicas.All("") {
		st, reported := snap.Statuses.Get(id)
		rel, ok := snap.ReleaseOfReplica(r)
		if ok && rel.Spec.Static != nil && r.Node == node && !(reported && st.State.Ended()) {
			used[siteDigest(rel.Spec.Image)] = true
		}
	}
	for _, e := range entries {
		if used[e.Name()] {
			continue
		}
		if err := s.remove(e.Name()); err != nil {
			return fmt.Errorf("sweep static sites: %w", err)
		}
	}
	return nil
}

// life returns the function that runs a new replica's lifecycle.
func (t *task) life() func(context.Context) {
	if t.spec.Static != nil {
		return t.runStatic
	}
	return t.run
}
