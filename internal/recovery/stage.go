package recovery

import (
	"archive/zip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Files in the data directory. A staged backup is renamed from one to the next.
const (
	stagedFile   = "recovery.zip"            // applied at the next start
	importFile   = "recovery-sessions.zip"   // applied, except for its sessions
	leftoverFile = "unrestored-sessions.zip" // has sessions that could not be imported
	trialDir     = "recovery-trial"          // exists while a backup is checked
)

// staging keeps concurrent requests from writing the same temporary file.
var staging sync.Mutex

func stage(dataDir string, fill func(*os.File) error) error {
	staging.Lock()
	defer staging.Unlock()
	return durable.WriteStream(filepath.Join(dataDir, stagedFile), fill)
}

// Survivor is a member without quorum.
type Survivor struct {
	Node      string // ID
	DataDir   string
	Engine    *etcd.Engine
	State     *store.Snapshot
	Confirmed time.Time // when a quorum last confirmed State
}

// Plan returns the manifest for a recovery from this member.
func (s Survivor) Plan() Manifest {
	m := Manifest{Format: formatVersion, Kind: recoveryKind, Taken: s.Confirmed}
	for _, member := range s.Engine.Members() {
		m.Members = append(m.Members, member.Name)
	}
	m.Notes = m.consequences(s.State, s.Node)
	return m
}

// Stage stages an archive that makes this member a single-member cluster at the next Target.Apply.
func (s Survivor) Stage(ctx context.Context) error {
	return stage(s.DataDir, func(f *os.File) error {
		return writeArchive(f, s.Plan(), []entry{{stateEntry, func(w io.Writer) error { return s.Engine.Snapshot(ctx, w) }}})
	})
}

// CheckEmpty returns ErrConflict if snap has apps, users or a second node, which a restore would delete.
func CheckEmpty(snap *store.Snapshot) error {
	var has []string
	if snap.Apps.Len() > 0 {
		has = append(has, "apps")
	}
	if snap.Nodes.Len() > 1 {
		has = append(has, "other nodes")
	}
	for key, a := range snap.Principals.All("") {
		if !strings.HasPrefix(key, nodePrefix) && a.Removed.IsZero() {
			has = append(has, "users")
			break
		}
	}
	if len(has) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "this node's cluster has %s, which a restore would replace: restore on a newly installed agent", strings.Join(has, " and "))
	}
	return nil
}

// StageBackup stages the decrypted backup in r for the next Apply. It returns ErrInvalid if the
// backup is incomplete or its keys do not decrypt its state. It stages nothing in that case, or if
// accept returns an error.
func StageBackup(ctx context.Context, dataDir string, r io.Reader, accept func(Manifest) error) (m Manifest, err error) {
	err = stage(dataDir, func(f *os.File) error {
		size, err := io.Copy(f, r)
		if err != nil {
			return fmt.Errorf("receive the backup: %w", err)
		}
		if m, err = verify(f, size); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "not a usable backup: %w", err)
		}
		if err := accept(m); err != nil {
			return err
		}
		if err := trialRestore(ctx, filepath.Join(dataDir, trialDir), f, size, m); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "a trial restore of the backup failed, and nothing was changed: %w", err)
		}
		return nil
	})
	return m, err
}

// trialRestore tests a backup by restoring its keys and state into the temporary directory dir. A
// bad backup must not reach Apply, which replaces the node's keys and blocks the agent's start
// until it succeeds.
func trialRestore(ctx context.Context, dir string, r io.ReaderAt, size int64, m Manifest) error {
	archive, err := zip.NewReader(r, size)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	t := Target{
		Node: "trial", Name: "trial", URL: "https://127.0.0.1:7443", Log: slog.New(slog.DiscardHandler),
		ClusterDir: filepath.Join(dir, "cluster"), EtcdDir: filepath.Join(dir, "etcd"),
	}
	if err := t.restoreKeys(ctx, archive, &m); err != nil {
		return err
	}
	return t.restoreState(ctx, archive, &m)
}

// verify checks that a backup has the state and keys, and the checksums of all its entries.
func verify(r io.ReaderAt, size int64) (Manifest, error) {
	archive, err := zip.NewReader(r, size)
	if err != nil {
		return Manifest{}, err
	}
	m, err := readManifest(archive)
	if err != nil {
		return m, err
	}
	if m.Format != formatVersion || m.Kind != backupKind {
		return m, fmt.Errorf("it has format %d, of Holdfast %s: restore it with that version", m.Format, m.Version)
	}
	needed := map[string]bool{stateEntry: true}
	for _, name := range requiredKeys {
		needed[keysDir+name] = true
	}
	err = each(archive, "", func(name string, r io.Reader) error {
		delete(needed, name)
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if err == nil && len(needed) > 0 {
		err = fmt.Errorf("it lacks %s", strings.Join(slices.Sorted(maps.Keys(needed)), ", "))
	}
	return m, err
}

func readManifest(archive *zip.Reader) (m Manifest, err error) {
	const maxManifest = 16 << 20
	f, err := archive.Open(manifestEntry)
	if err != nil {
		return m, err
	}
	defer f.Close()
	err = json.NewDecoder(io.LimitReader(f, maxManifest)).Decode(&m)
	return m, err
}

// each calls read for every entry whose name starts with prefix, passing the rest of the name. It
// stops at the first error.
func each(archive *zip.Reader, prefix string, read func(name string, r io.Reader) error) error {
	for _, f := range archive.File {
		name, ok := strings.CutPrefix(f.Name, prefix)
		if !ok {
			continue
		}
		r, err := f.Open()
		if err == nil {
			err = read(name, r)
			r.Close()
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.Name, err)
		}
	}
	return nil
}
