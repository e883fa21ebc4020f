package recovery

import (
	"archive/zip"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Target is the node that a staged archive is applied to.
type Target struct {
	Node, Name string // its ID and name
	URL        string // its etcd peer URL

	DataDir, ClusterDir, EtcdDir, ImageDir, SessionDir string

	// Reset stops the processes and deletes the files that depend on the old membership. If restore
	// is set, it includes those that depend on the old keys.
	Reset func(ctx context.Context, restore bool) error
	// RecoverSessions makes the session store continue with only the survivor's replicas.
	RecoverSessions func(snap *store.Snapshot, tx *store.Tx, survivor string)
	Log             *slog.Logger
}

// Apply applies the staged archive, if there is one. Nothing else may use the target's directories meanwhile. After an error or a
// crash the archive stays staged, and the next Apply starts over.
func (t Target) Apply(ctx context.Context) error {
	path := filepath.Join(t.DataDir, stagedFile)
	archive, err := zip.OpenReader(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		defer archive.Close()
		err = t.apply(ctx, path, &archive.Reader)
	}
	if err != nil {
		return fmt.Errorf("apply %s (each start of the agent tries again): %w", path, err)
	}
	return durable.SyncDir(t.DataDir)
}

func (t Target) apply(ctx context.Context, path string, archive *zip.Reader) error {
	m, err := readManifest(archive)
	if err != nil {
		return err
	}
	t.Log.Warn("become the only member of the cluster", "from", m.Kind, "taken", m.Taken)
	if err := t.Reset(ctx, m.Kind == backupKind); err != nil {
		return err
	}
	if m.Kind == recoveryKind {
		if err := t.restoreState(ctx, archive, &m); err != nil {
			return err
		}
		return os.Remove(path)
	}
	for _, step := range []func(context.Context, *zip.Reader, *Manifest) error{t.restoreImages, t.restoreKeys, t.restoreState} {
		if err := step(ctx, archive, &m); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(t.SessionDir); err != nil { // stale replicas of the same keyspaces, if this machine was in the cluster
		return err
	}
	return os.Rename(path, filepath.Join(t.DataDir, importFile))
}

func (t Target) restoreImages(ctx context.Context, archive *zip.Reader, _ *Manifest) error {
	images, err := image.Open(t.ImageDir, image.Options{Log: t.Log})
	if err != nil {
		return err
	}
	err = each(archive, imagesDir, func(_ string, r io.Reader) error {
		img, err := images.Import(ctx, r, "", nil)
		if err == nil {
			t.Log.Info("restored an image", "image", img.Ref)
		}
		return err
	})
	return errors.Join(err, images.Close())
}

// restoreKeys replaces the node's credentials with new ones from the restored CA.
func (t Target) restoreKeys(_ context.Context, archive *zip.Reader, m *Manifest) error {
	if err := errors.Join(os.RemoveAll(t.ClusterDir), os.Mkdir(t.ClusterDir, 0o700)); err != nil {
		return err
	}
	err := each(archive, keysDir, func(name string, r io.Reader) error {
		if !slices.Contains(requiredKeys, name) && !slices.Contains(optionalKeys, name) {
			return errors.New("unknown key file")
		}
		return durable.WriteStream(filepath.Join(t.ClusterDir, name), func(f *os.File) error { _, err := io.Copy(f, r); return err })
	})
	if err != nil {
		return err
	}
	authority, err := cluster.ReadAuthority(t.ClusterDir)
	if err != nil {
		return err
	}
	id := cluster.Identity{Cluster: m.Cluster, Kind: cluster.NodeKind, ID: t.Node}
	creds, err := authority.Issue(cluster.Grant{Identity: id, Member: true, Now: time.Now()})
	if err != nil {
		return err
	}
	return creds.Save(t.ClusterDir)
}

// restoreState creates a new etcd cluster from the snapshot, and rewrites its membership before any
// other node can connect.
func (t Target) restoreState(ctx context.Context, archive *zip.Reader, m *Manifest) (err error) {
	creds, err := cluster.ReadCredentials(t.ClusterDir)
	if err != nil {
		return err
	}
	snapshot, err := archive.Open(stateEntry)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	if err := etcd.Restore(t.EtcdDir, t.Node, t.URL, snapshot); err != nil {
		return err
	}
	engine, err := etcd.Start(ctx, etcd.Config{Dir: t.EtcdDir, Name: t.Node, Peers: &etcd.Peers{URL: t.URL}, Log: t.Log})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, engine.Close()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	state, err := OpenState(ctx, engine, t.ClusterDir)
	if err != nil {
		return err
	}
	return state.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		m.rewrite(snap, tx, creds.Identity(), t.Name)
		if m.Kind == recoveryKind {
			t.RecoverSessions(snap, tx, t.Node)
		}
		return nil
	})
}

// OpenState opens the state in a member's raw engine with the keys in clusterDir.
func OpenState(ctx context.Context, raw store.KV, clusterDir string) (*store.Store, error) {
	authority, err := cluster.ReadAuthority(clusterDir)
	if err != nil {
		return nil, err
	}
	return store.Open(ctx, store.Encrypt(raw, authority.StateKeys()))
}

// importTimeout is how long the import of one service's sessions is retried while the session store
// starts.
const importTimeout = time.Minute

// ImportSessions completes a restore, if one is in progress, by importing its sessions into the store at addr. No replica may
// start before it returns. Sessions that the store does not accept are logged and kept for Unrestored; they are no error.
func ImportSessions(ctx context.Context, dataDir string, snap *store.Snapshot, addr string, log *slog.Logger) error {
	path := filepath.Join(dataDir, importFile)
	archive, err := zip.OpenReader(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("restore sessions from %s: %w", path, err)
	}
	defer archive.Close()
	complete := true
	for key, space := range snap.Keyspaces.All("") {
		for begin := time.Now(); snap.Stored(key); {
			err := importSpace(ctx, archive, key, space.URL(addr), cmp.Or(snap.SessionsOf(key), &holdfast.Sessions{}).TTL.Std())
			if err == nil {
				break
			}
			if ended := pause.For(ctx, 200*time.Millisecond); ended != nil {
				return ended
			}
			if time.Since(begin) > importTimeout {
				log.Error("restore sessions", "service", key, "err", err)
				complete = false
				break
			}
		}
	}
	if complete {
		err = os.Remove(path)
	} else {
		err = os.Rename(path, filepath.Join(dataDir, leftoverFile))
	}
	return errors.Join(err, durable.SyncDir(dataDir))
}

func importSpace(ctx context.Context, archive fs.FS, key, url string, ttl time.Duration) error {
	dump, err := archive.Open(sessionsDir + key)
	if err != nil {
		return err
	}
	defer dump.Close()
	registry, err := ownership.Open(url, ttl)
	if err != nil {
		return err
	}
	defer registry.Close()
	_, err = registry.Import(ctx, dump, true)
	return err
}

// Unrestored returns the path of an archive with sessions that a restore failed to import, if there
// is one.
func Unrestored(dataDir string) (path string, exists bool) {
	path = filepath.Join(dataDir, leftoverFile)
	_, err := os.Stat(path)
	return path, err == nil
}
