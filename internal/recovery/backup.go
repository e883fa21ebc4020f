package recovery

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// An archive is a zip file with these entries. A backup is an archive encrypted with age.
const (
	manifestEntry = "manifest.json"
	stateEntry    = "etcd.snapshot"
	keysDir       = "keys/"     // followed by the name of the file
	imagesDir     = "images/"   // OCI layouts as tar
	sessionsDir   = "sessions/" // followed by app/service; as `holdfast sessions export` writes them

	formatVersion = 1
	backupKind    = "backup"
	recoveryKind  = "recovery" // only the state, staged by the member that it came from
)

// The files of a member's credentials that belong to the cluster, not to the node.
var (
	requiredKeys = []string{cluster.RootFile, "ca.key", cluster.GatewayKeyFile}
	optionalKeys = []string{cluster.RetiredFile}
)

// Manifest describes an archive.
type Manifest struct {
	Format  int       `json:"format"`
	Kind    string    `json:"kind"`
	Cluster string    `json:"cluster,omitempty"` // ID
	Version string    `json:"version,omitempty"` // of the program that wrote it
	Taken   time.Time `json:"taken"`
	Members []string  `json:"members,omitempty"` // IDs of the nodes that were members of etcd
	Notes   []string  `json:"notes,omitempty"`   // what applying it loses, one fact per line
}

// Source is the member to back up.
type Source struct {
	Cluster, Version string
	ClusterDir       string // has the keys
	Engine           *etcd.Engine
	State            *store.Store
	Images           *image.Store
	// Fetch copies an image from another node to Images, unless it is there or a registry has it.
	Fetch        func(ctx context.Context, ref string) error
	SessionStore string // HOST:PORT
}

// ParseRecipients parses age public keys. It returns ErrInvalid if one is invalid or there are
// none. The error never includes a key, in case it is a private one.
func ParseRecipients(keys []string) ([]age.Recipient, error) {
	all, err := age.ParseRecipients(strings.NewReader(strings.Join(keys, "\n")))
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "want an age public key (age1…), as `holdfast cluster backup --key` or age-keygen prints it")
	}
	return all, nil
}

// Backup writes a backup to w that any of the recipients can decrypt. After an error, the partial
// output fails to decrypt.
func (s Source) Backup(ctx context.Context, w io.Writer, recipients []age.Recipient) error {
	snap := s.State.Snapshot()
	if snap.Rotation() != nil {
		return holdfast.Errorf(holdfast.ErrConflict, "the CA is being rotated: take the backup when `holdfast cluster rotate-ca` has finished")
	}
	m := Manifest{Format: formatVersion, Kind: backupKind, Cluster: s.Cluster, Version: s.Version, Taken: time.Now()}
	entries := []entry{{stateEntry, func(w io.Writer) error { return s.snapshot(ctx, snap, w) }}}
	for _, name := range slices.Concat(requiredKeys, optionalKeys) {
		path := filepath.Join(s.ClusterDir, name)
		key, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) && slices.Contains(optionalKeys, name) {
			continue
		}
		if err != nil {
			return fmt.Errorf("back up the cluster's keys: %w", err)
		}
		entries = append(entries, entry{keysDir + name, func(w io.Writer) error { return writeKey(w, path, key) }})
	}
	for key, space := range snap.Keyspaces.All("") {
		if snap.Stored(key) {
			entries = append(entries, entry{sessionsDir + key, func(w io.Writer) error { return exportSessions(ctx, space.URL(s.SessionStore), w) }})
		}
	}
	refs, missing, err := s.localImages(ctx, snap)
	if err != nil {
		return err
	}
	for i, ref := range refs {
		entries = append(entries, entry{fmt.Sprintf("%s%d.tar", imagesDir, i), func(w io.Writer) error { return s.Images.Export(ctx, ref, w) }})
	}
	m.Notes = append(m.consequences(snap, ""), missing...)
	encrypted, err := age.Encrypt(w, recipients...)
	if err != nil {
		return fmt.Errorf("encrypt the backup: %w", err)
	}
	if err := writeArchive(encrypted, m, entries); err != nil {
		return err
	}
	return encrypted.Close()
}

// writeKey writes a key that was read before the snapshot of the state, unless it has changed since.
func writeKey(w io.Writer, path string, key []byte) error {
	if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, key) {
		return holdfast.Errorf(holdfast.ErrConflict, "%s changed during the backup: try again", path)
	}
	_, err := w.Write(key)
	return err
}

// snapshot writes the etcd snapshot. It fails if a release was added since listed, because the
// images were chosen from listed.
func (s Source) snapshot(ctx context.Context, listed *store.Snapshot, w io.Writer) error {
	if err := s.Engine.Snapshot(ctx, w); err != nil {
		return err
	}
	for key := range s.State.Snapshot().Releases.All("") {
		if _, ok := listed.Releases.Get(key); !ok {
			return holdfast.Errorf(holdfast.ErrConflict, "an app was deployed during the backup: try again")
		}
	}
	return nil
}

// localImages returns the release images that are not in any registry. A missing image is an error
// for a current release, and a note for an earlier one.
func (s Source) localImages(ctx context.Context, snap *store.Snapshot) (refs, notes []string, _ error) {
	found := map[string]bool{}
	for _, release := range snap.Releases.All("") {
		svc, ok := snap.Services.Get(store.ServiceKey(release.App, release.Service))
		for _, ref := range release.Spec.ImageRefs() {
			if *ref == "" || found[*ref] {
				continue
			}
			if err := s.Fetch(ctx, *ref); err != nil {
				if ok && svc.Release == release.Number {
					return nil, nil, fmt.Errorf("back up image %s: %w", *ref, err)
				}
				notes = append(notes, fmt.Sprintf("Image %s of an earlier release is not in the backup: %v.", *ref, err))
				continue
			}
			found[*ref] = true
			switch img, err := s.Images.Get(ctx, *ref); {
			case errors.Is(err, holdfast.ErrNotFound): // a registry has it
			case err != nil:
				return nil, nil, fmt.Errorf("back up image %s: %w", *ref, err)
			case img.Imported:
				refs = append(refs, *ref)
			}
		}
	}
	return refs, notes, nil
}

func exportSessions(ctx context.Context, url string, w io.Writer) error {
	registry, err := ownership.Open(url, 0)
	if err != nil {
		return err
	}
	defer registry.Close()
	_, err = registry.Export(ctx, w)
	return err
}

type entry struct {
	name  string
	write func(io.Writer) error
}

func writeArchive(w io.Writer, m Manifest, entries []entry) error {
	archive := zip.NewWriter(w)
	for _, e := range append(entries, entry{manifestEntry, func(w io.Writer) error { return json.NewEncoder(w).Encode(m) }}) {
		header := &zip.FileHeader{Name: e.name, Method: zip.Deflate, Modified: m.Taken}
		header.SetMode(0o600)
		if strings.HasPrefix(e.name, imagesDir) {
			header.Method = zip.Store // layers are compressed already
		}
		w, err := archive.CreateHeader(header)
		if err == nil {
			err = e.write(w)
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", e.name, err)
		}
	}
	return archive.Close()
}
