package volume

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Info describes a volume.
type Info struct {
	Name       string            `json:"name"`
	DriverOpts map[string]string `json:"driverOpts,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	Created    time.Time         `json:"created"`
	// ID distinguishes this volume from earlier ones with the same name. A volume created from a
	// snapshot inherits it.
	ID string `json:"id,omitempty"`
	// Epoch is the epoch of the volume's binding when the volume was created. See
	// holdfast.VolumeBinding.
	Epoch uint64 `json:"epoch,omitempty"`
	// Replica owns an anonymous volume, which is removed with it. It is "" for a named volume.
	Replica string   `json:"replica,omitempty"`
	Path    string   `json:"path,omitempty"`  // of its data on this node
	Users   []string `json:"users,omitempty"` // replicas, sorted
	// Damage is the error from reading the metadata. If set, only Name, Path and Users are valid.
	// The data may be intact.
	Damage string `json:"damage,omitempty"`

	link string // makes create put a symbolic link in place of the data
}

// Store manages this node's volumes. Only one Store may use a directory. It is safe for concurrent
// use.
type Store struct {
	dir string
	log *slog.Logger
	now func() time.Time
	// node and binding are set by Follow.
	node    string
	binding func(volume string) holdfast.VolumeBinding
	// capturing has the names of the volumes that are being copied, and whether a replica has used each since the copy began.
	capturing sync.Map
	added     atomic.Uint64 // snapshots
	noneMoved atomic.Uint64 // added+1 when Moved last found none
	maxManual int           // snapshots per volume
	// leftovers are the partly created or removed directories found by Open.
	leftovers []string

	mu    sync.Mutex // guards locks
	locks map[string]*volumeLock
}

type volumeLock struct {
	sync.Mutex
	waiters int
}

// Open opens the store in dir, creating it if needed. log may be nil.
func Open(dir string, log *slog.Logger) (*Store, error) {
	if log == nil {
		log = slog.Default()
	}
	s := &Store{dir: dir, log: log, now: time.Now, maxManual: maxManualSnapshots, binding: func(string) holdfast.VolumeBinding { return holdfast.VolumeBinding{} }, locks: map[string]*volumeLock{}}
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return nil, fmt.Errorf("open volumes: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open volumes: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), newPrefix) || strings.HasPrefix(e.Name(), gonePrefix) {
			s.leftovers = append(s.leftovers, filepath.Join(dir, e.Name()))
		}
	}
	return s, nil
}

// Clear removes the leftovers of a crash that Open found. It may take a long time, and the store is
// usable meanwhile. Failures are logged and retried at the next start.
func (s *Store) Clear() {
	for _, path := range s.leftovers {
		if err := RemoveTree(path); err != nil {
			s.log.Warn("remove volume leftovers", "path", path, "err", err)
		}
	}
}

const (
	newPrefix  = ".new-"
	gonePrefix = ".gone-"
	infoFile   = "volume.json"
	dataDir    = "_data"
	usersDir   = "users"
)

var validName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}$`)

func checkName(kind, name string) error {
	if !validName.MatchString(name) {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s name %q: want letters, digits, _ . and -, starting with a letter or digit", kind, name)
	}
	return nil
}

// lock serializes operations on one volume.
func (s *Store) lock(name string) (unlock func()) {
	s.mu.Lock()
	l := s.locks[name]
	if l == nil {
		l = &volumeLock{}
		s.locks[name] = l
	}
	l.waiters++
	s.mu.Unlock()
	l.Lock()
	return func() {
		l.Unlock()
		s.mu.Lock()
		defer s.mu.Unlock()
		if l.waiters--; l.waiters == 0 {
			delete(s.locks, name)
		}
	}
}

func (s *Store) root(name string) string { return filepath.Join(s.dir, name) }

func (s *Store) data(name string) string {
	if s.Linked(name) {
		return filepath.Join(s.MountPoint(name), dataDir)
	}
	return filepath.Join(s.dir, name, dataDir)
}

// Ensure creates volume v if needed, mounts it if it has driver options, and returns its data path.
// If populate is not nil, it is applied to an empty, unused volume. After an error, v is unchanged.
//
// It returns ErrNotFound for a missing external volume, and ErrConflict if the volume exists with
// other driver options. See also CheckPresent.
func (s *Store) Ensure(ctx context.Context, v holdfast.Volume, populate Populate) (path string, err error) {
	if err := checkName("volume", v.Name); err != nil {
		return "", err
	}
	defer s.lock(v.Name)()
	return s.ensureLocked(ctx, v, "", populate)
}

// Create creates volume v without mounting it, for Compose files with external: true. It does
// nothing if v exists with the same driver options, and returns ErrConflict if they differ.
func (s *Store) Create(v holdfast.Volume) error {
	if err := checkName("volume", v.Name); err != nil {
		return err
	}
	if _, err := parseOptions(v); err != nil {
		return err
	}
	defer s.lock(v.Name)()
	if err := s.CheckPresent(v.Name); err != nil {
		return err
	}
	info, err := s.read(v.Name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = s.create(Info{Name: v.Name, DriverOpts: v.DriverOpts, Labels: v.Labels}, nil)
	case err == nil && !maps.Equal(info.DriverOpts, v.DriverOpts):
		return errOtherOptions(v.Name)
	}
	if err != nil {
		return fmt.Errorf("create volume %s: %w", v.Name, err)
	}
	return nil
}

func errOtherOptions(name string) error {
	return holdfast.Errorf(holdfast.ErrConflict, "volume %s exists with other driver options; remove it first, or use another name", name)
}

// Acquire is like Ensure, and records that replica uses v until Release.
func (s *Store) Acquire(ctx context.Context, v holdfast.Volume, replica string, populate Populate) (path string, err error) {
	if err := errors.Join(checkName("volume", v.Name), checkName("replica", replica)); err != nil {
		return "", err
	}
	return s.acquire(ctx, v, replica, "", populate)
}

// AcquireAnonymous is like Acquire for the replica's anonymous volume at the mount point target.
// Release removes the volume.
func (s *Store) AcquireAnonymous(ctx context.Context, replica, target string, populate Populate) (path string, err error) {
	if err := checkName("replica", replica); err != nil {
		return "", err
	}
	return s.acquire(ctx, holdfast.Volume{Name: holdfast.AnonymousName(replica, target)}, replica, replica, populate)
}

// acquire ensures v and adds replica to its users. owner is Info.Replica.
func (s *Store) acquire(ctx context.Context, v holdfast.Volume, replica, owner string, populate Populate) (path string, err error) {
	defer s.lock(v.Name)()
	if path, err = s.ensureLocked(ctx, v, owner, populate); err != nil {
		return "", err
	}
	if err := s.addUser(v.Name, replica); err != nil {
		return "", err
	}
	return path, nil
}

func (s *Store) ensureLocked(ctx context.Context, v holdfast.Volume, replica string, populate Populate) (string, error) {
	m, err := parseOptions(v)
	if err != nil {
		return "", err
	}
	if err := s.CheckPresent(v.Name); err != nil {
		return "", err
	}
	s.capturing.CompareAndSwap(v.Name, false, true)
	info, err := s.read(v.Name)
	fresh := errors.Is(err, fs.ErrNotExist)
	switch {
	case err == nil && !maps.Equal(info.DriverOpts, v.DriverOpts) && !v.External:
		return "", errOtherOptions(v.Name)
	case err == nil && v.External:
		if m, err = parseOptions(holdfast.Volume{Name: v.Name, DriverOpts: info.DriverOpts}); err != nil {
			return "", err
		}
	case fresh && v.External:
		return "", holdfast.Errorf(holdfast.ErrNotFound, "external volume %s is not on this node: create it with holdfast volume create %s, or import its data with holdfast volume import", v.Name, v.Name)
	case fresh:
		err = s.create(Info{Name: v.Name, DriverOpts: v.DriverOpts, Labels: v.Labels, Replica: replica}, nil)
	}
	if err != nil {
		return "", fmt.Errorf("create volume %s: %w", v.Name, err)
	}
	if err := m.mount(ctx, s.data(v.Name)); err != nil {
		err = fmt.Errorf("mount volume %s: %w", v.Name, err)
		if fresh {
			err = errors.Join(err, s.removeLocked(v.Name))
		}
		return "", err
	}
	if err := finishPopulate(s.data(v.Name)); err != nil {
		return "", fmt.Errorf("recover volume %s: %w", v.Name, err)
	}
	if populate != nil {
		if err := s.populate(ctx, v.Name, populate); err != nil {
			return "", fmt.Errorf("fill volume %s from the image: %w", v.Name, err)
		}
	}
	return s.data(v.Name), nil
}

// create builds a volume in a temporary directory, with data from write, and renames it into place.
func (s *Store) create(info Info, write func(dir string) error) error {
	info.Created, info.Epoch = s.now().UTC(), s.binding(info.Name).Epoch
	info.ID = cmp.Or(info.ID, strings.ToLower(rand.Text()))
	tmp, err := os.MkdirTemp(s.dir, newPrefix)
	if err != nil {
		return err
	}
	err = func() error {
		if err := os.Chmod(tmp, 0o711); err != nil {
			return err
		}
		data := filepath.Join(tmp, dataDir)
		if info.link != "" {
			err = os.Symlink(info.link, data)
		} else {
			err = os.Mkdir(data, 0o755)
		}
		if err := errors.Join(err, os.Mkdir(filepath.Join(tmp, usersDir), 0o755)); err != nil {
			return err
		}
		if write != nil {
			if err := write(data); err != nil {
				return err
			}
			if err := syncTree(data); err != nil {
				return err
			}
		}
		if err := writeJSON(filepath.Join(tmp, infoFile), info); err != nil {
			return err
		}
		return os.Rename(tmp, s.root(info.Name))
	}()
	if err != nil {
		return errors.Join(err, os.RemoveAll(tmp))
	}
	return durable.SyncDir(s.dir)
}

// writeJSON durably replaces the file at path with v.
func writeJSON(path string, v any) error {
	text, err := json.MarshalIndent(v, "", "\t")
	if err != nil {
		return err
	}
	return durable.Write(path, append(text, '\n'))
}

func (s *Store) read(name string) (Info, error) {
	text, err := os.ReadFile(filepath.Join(s.root(name), infoFile))
	if err != nil {
		return Info{}, err
	}
	var info Info
	if err := json.Unmarshal(text, &info); err != nil {
		return Info{}, fmt.Errorf("%s is damaged: %w; its data is in %s: move the data elsewhere, remove the volume's directory, and import the data with holdfast volume import",
			filepath.Join(s.root(name), infoFile), err, s.data(name))
	}
	info.Path = s.data(name)
	info.Users, err = s.users(name)
	return info, err
}

func (s *Store) users(name string) ([]string, error) {
	entries, err := os.ReadDir(filepath.Join(s.root(name), usersDir))
	if err != nil {
		return nil, err
	}
	var users []string
	for _, e := range entries {
		users = append(users, e.Name())
	}
	return users, nil // sorted by ReadDir
}

// addUser records that replica uses a volume. It does not sync, because no replica survives a power
// loss.
func (s *Store) addUser(name, replica string) error {
	f, err := os.Create(filepath.Join(s.root(name), usersDir, replica))
	if err != nil {
		return fmt.Errorf("record that replica %s uses volume %s: %w", replica, name, err)
	}
	return f.Close()
}

// Inspect returns a volume's Info, or ErrNotFound.
func (s *Store) Inspect(name string) (Info, error) {
	if err := checkName("volume", name); err != nil {
		return Info{}, err
	}
	info, err := s.read(name)
	if errors.Is(err, fs.ErrNotExist) {
		return Info{}, holdfast.Errorf(holdfast.ErrNotFound, "no volume %q", name)
	}
	return info, err
}

// List returns all volumes, including damaged ones, sorted by name.
func (s *Store) List() ([]Info, error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	var out []Info
	for _, e := range entries {
		if !validName.MatchString(e.Name()) {
			continue
		}
		info, err := s.read(e.Name())
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed meanwhile, or not ours
		}
		if err != nil {
			users, _ := s.users(e.Name()) // nil if that fails too
			info = Info{Name: e.Name(), Path: s.data(e.Name()), Users: users, Damage: err.Error()}
		}
		out = append(out, info)
	}
	slices.SortFunc(out, func(a, b Info) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

// DatabaseState returns the directory in which a database's manager keeps its records about the volume's data, creating it if
// necessary. Any user of a container that mounts it may write there. The volume must exist.
func (s *Store) DatabaseState(name string) (string, error) {
	if _, err := s.Inspect(name); err != nil {
		return "", err
	}
	private := filepath.Join(s.root(name), "database") // keeps the node's own users out
	dir := filepath.Join(private, "state")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("create the database state of volume %s: %w", name, err)
	}
	return dir, errors.Join(os.Chmod(dir, 0o777), durable.SyncDir(private), durable.SyncDir(s.root(name)))
}
