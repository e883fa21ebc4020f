package volume

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A volume moves in passes. In each, the receiver says what it has, and the sender responds with patches. Passes over a volume in use
// carry only file content, which may be inconsistent. The last pass, over an unused volume, carries the whole tree. The receiver
// computes its checksums from its own files, so no interruption can make a later pass skip a block wrongly.

const incomingDir = ".incoming"

// Inventory has the block checksums of the files that a receiver holds, by fileKey.
type Inventory map[string][]byte

const sumSize = 16 // of a truncated SHA-256

// maxMoveSize limits the apparent size of a volume's files, because their checksums are in memory and a sparse file can have any size.
const maxMoveSize = 1 << 40

var errTooLarge = holdfast.Errorf(holdfast.ErrUnsupported, "its files exceed 1 TiB, counting holes: use holdfast volume export and import")

func fileKey(name string) string {
	sum := sha256.Sum256([]byte(name))
	return hex.EncodeToString(sum[:sumSize])
}

func blockSum(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:sumSize]
}

// sumOf returns the checksum of block i, or nil if sums is too short.
func sumOf(sums []byte, i int64) []byte {
	if int64(len(sums)) < (i+1)*sumSize {
		return nil
	}
	return sums[i*sumSize : (i+1)*sumSize]
}

// sumBlocks returns the checksums of f's blocks, computed on all CPUs. It takes those from known that stale does not select.
func sumBlocks(ctx context.Context, f *os.File, size int64, known []byte, stale func(int64) bool) ([]byte, error) {
	count := blockCount(size)
	sums, workers := make([]byte, count*sumSize), min(int64(runtime.GOMAXPROCS(0)), count)
	copy(sums, known)
	group, ctx := errgroup.WithContext(ctx)
	for w := range workers {
		group.Go(func() error {
			buf := make([]byte, blockLength(size, 0))
			for i := w * count / workers; i < (w+1)*count/workers && ctx.Err() == nil; i++ {
				if sumOf(known, i) != nil && !stale(i) {
					continue
				}
				data, err := readBlock(f, size, i, buf)
				if err != nil {
					return err
				}
				copy(sumOf(sums, i), blockSum(data))
			}
			return context.Cause(ctx)
		})
	}
	return sums, group.Wait()
}

// Sender sends the passes of a volume that leaves this node. It is safe for concurrent use.
type Sender struct {
	store *Store
	name  string
	known sync.Map // summed, by file name
}

// summed is the checksums of a file in a certain state.
type summed struct {
	state state
	sums  []byte
}

// Sender returns a Sender for a volume. It remembers which files it has read, so keep it for the whole move.
func (s *Store) Sender(name string) *Sender { return &Sender{store: s, name: name} }

// Precopy writes the input of Incoming.Precopy: the content that have lacks. Replicas may use the volume meanwhile.
func (d *Sender) Precopy(ctx context.Context, have Inventory, w io.Writer) error {
	info, err := d.inspect()
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(info.Path)
	if err != nil {
		return err
	}
	defer root.Close()
	out, diff := tar.NewWriter(w), d.changedFrom(ctx, have, true)
	err = fs.WalkDir(directories{root}, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return context.Cause(ctx) // whatever is skipped, the last pass sends
		}
		f, st, err := openRegular(root, name)
		if err != nil {
			return context.Cause(ctx)
		}
		defer f.Close()
		blocks, _, err := diff(name, f, st)
		if err != nil || len(blocks) == 0 {
			return err
		}
		return writePatch(out, &tar.Header{Format: tar.FormatPAX, Name: name, Size: st.Size, PAXRecords: map[string]string{}}, f, blocks)
	})
	if err != nil {
		return err
	}
	return out.Close()
}

// directories opens only the directories of a root. Opening a FIFO that has replaced one would block.
type directories struct{ root *os.Root }

func (d directories) Open(name string) (fs.File, error) {
	return d.root.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
}

// Finish writes the input of Incoming.Finish. It returns ErrConflict, and writes nothing, while a replica uses the volume.
func (d *Sender) Finish(ctx context.Context, have Inventory, w io.Writer) error {
	defer d.store.lock(d.name)()
	info, err := d.inspect()
	if err != nil {
		return err
	}
	if len(info.Users) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", d.name, strings.Join(info.Users, ", "))
	}
	if err := finishPopulate(info.Path); err != nil {
		return err
	}
	return packer{tar: tar.NewWriter(w), root: info.Path, diff: d.changedFrom(ctx, have, false), linked: map[inode]string{}}.pack(ctx)
}

// inspect returns the volume's Info, if it is the one that the cluster has recorded and its data is on this node's disk.
func (d *Sender) inspect() (Info, error) {
	info, err := d.store.Inspect(d.name)
	switch {
	case err != nil:
	case !info.Matches(d.store.binding(d.name)):
		err = holdfast.Errorf(holdfast.ErrNotFound, "volume %s is missing on this node", d.name)
	case len(info.DriverOpts) > 0:
		err = holdfast.Errorf(holdfast.ErrUnsupported, "volume %s is mounted from elsewhere", d.name)
	}
	return info, err
}

// changedFrom returns a differ that compares files with have. live means that they may change meanwhile.
func (d *Sender) changedFrom(ctx context.Context, have Inventory, live bool) differ {
	zeros, room := blockSum(make([]byte, blockSize)), int64(maxMoveSize)
	return func(name string, f *os.File, st *unix.Stat_t) (blocks []int64, ok bool, err error) {
		sums, err := d.sums(ctx, name, f, st, live, room)
		if err != nil {
			return nil, false, err
		}
		room -= st.Size
		theirs := have[fileKey(name)]
		for i := range blockCount(st.Size) {
			was := sumOf(theirs, i)
			if was == nil { // a file grows by a hole
				was = zeros
			}
			if !slices.Equal(was, sumOf(sums, i)) {
				blocks = append(blocks, i)
			}
		}
		return blocks, true, nil
	}
}

// sums returns the checksums of f, and refreshes st. It reads the file only if it may have changed since an earlier pass. It
// returns errTooLarge if f has more than room bytes.
func (d *Sender) sums(ctx context.Context, name string, f *os.File, st *unix.Stat_t, live bool, room int64) (_ []byte, err error) {
	if was, ok := d.known.Load(name); ok && was.(summed).state == stateOf(st) {
		return was.(summed).sums, nil
	}
	stable := false
	if live {
		if stable, err = settle(f, st); err != nil {
			return nil, err
		}
	}
	if st.Size > room {
		return nil, errTooLarge
	}
	sums, err := sumBlocks(ctx, f, st.Size, nil, nil)
	if err == nil && stable {
		d.known.Store(name, summed{stateOf(st), sums})
	}
	return sums, err
}

// Incoming receives the passes of a volume that moves to this node. It is not safe for concurrent use. After an error, open it again.
type Incoming struct {
	store *Store
	name  string
	dir   string
	have  Inventory
	sums  int64 // bytes in have
}

// Incoming starts or resumes receiving a volume. Call DiscardIncoming when the move has ended.
func (s *Store) Incoming(ctx context.Context, name string) (*Incoming, error) {
	if err := checkName("volume", name); err != nil {
		return nil, err
	}
	in := &Incoming{store: s, name: name, dir: filepath.Join(s.dir, incomingDir, name), have: Inventory{}}
	if err := os.MkdirAll(in.dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(in.dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if err := in.resume(ctx, e.Name()); err != nil {
			return nil, fmt.Errorf("resume receiving volume %s: %w", name, err)
		}
	}
	return in, nil
}

// resume adds a file of an earlier attempt to the inventory. One that Finish has linked into a snapshot must not be patched.
func (in *Incoming) resume(ctx context.Context, key string) error {
	f, err := os.Open(filepath.Join(in.dir, key))
	if err != nil {
		return err
	}
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return os.NewSyscallError("fstat", err)
	}
	if st.Nlink > 1 {
		return os.Remove(f.Name())
	}
	return in.sum(ctx, key, f, st.Size, nil)
}

// sum updates the inventory for a file. See sumBlocks. The limit leaves room for files that were deleted between passes.
func (in *Incoming) sum(ctx context.Context, key string, f *os.File, size int64, stale func(int64) bool) (err error) {
	if in.sums += blockCount(size)*sumSize - int64(len(in.have[key])); in.sums > 2*blockCount(maxMoveSize)*sumSize {
		return errTooLarge
	}
	in.have[key], err = sumBlocks(ctx, f, size, in.have[key], stale)
	return err
}

// Inventory returns what has been received, for the next pass. The caller must not modify it.
func (in *Incoming) Inventory() Inventory { return in.have }

// Precopy stores the output of Sender.Precopy and syncs it, so that Finish has little to write.
func (in *Incoming) Precopy(ctx context.Context, r io.Reader) error {
	for entries := tar.NewReader(checkedReader{r, in.store.CheckRoom}); ; {
		h, err := entries.Next()
		if err == io.EOF { //nolint:errorlint // a wrapped EOF is a broken stream, not the end of the archive
			return syncTree(in.dir)
		}
		if err == nil {
			err = in.patch(h, entries, func(f *os.File, size int64, blocks []int64) error {
				key := fileKey(h.Name)
				resized := min(int64(len(in.have[key]))/sumSize, blockCount(size)) - 1
				return in.sum(ctx, key, f, size, func(i int64) bool {
					_, written := slices.BinarySearch(blocks, i)
					return written || i >= resized
				})
			})
		}
		if err != nil {
			return fmt.Errorf("receive volume %s: %w", in.name, err)
		}
	}
}

// patch applies the entry h to its file, and then calls done with the open file.
func (in *Incoming) patch(h *tar.Header, r io.Reader, done func(f *os.File, size int64, blocks []int64) error) error {
	f, err := os.OpenFile(filepath.Join(in.dir, fileKey(h.Name)), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	size, blocks, err := applyPatch(f, h, r)
	if err == nil {
		err = done(f, size, blocks)
	}
	return errors.Join(err, f.Close())
}

// Finish atomically creates a snapshot from the output of Sender.Finish, without copying the data. snap gives its origin, labels and
// VolumeID. Recover turns that snapshot into the volume.
func (in *Incoming) Finish(ctx context.Context, snap Snapshot, r io.Reader) (Snapshot, error) {
	link := func(root *os.Root, h *tar.Header, r io.Reader) error {
		return in.patch(h, r, func(f *os.File, _ int64, _ []int64) error { return linkInto(root, h.Name, f) })
	}
	snap.Volume, snap.Moved = in.name, true
	err := in.store.addSnapshot(&snap, func(to string) error { return unpack(ctx, checkedReader{r, in.store.CheckRoom}, to, nil, link) })
	if err != nil {
		return Snapshot{}, fmt.Errorf("receive volume %s: %w", in.name, err)
	}
	return snap, nil
}

// DiscardIncoming deletes what was received of the volumes for which keep returns false, except for snapshots.
func (s *Store) DiscardIncoming(keep func(volume string) bool) error {
	entries, err := os.ReadDir(filepath.Join(s.dir, incomingDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if !keep(e.Name()) {
			err = errors.Join(err, s.Discard(filepath.Join(s.dir, incomingDir, e.Name())))
		}
	}
	return err
}

// promote turns the snapshot of a move into the volume, with one rename.
func (s *Store) promote(snap Snapshot, info Info) error {
	info.Created, info.Epoch, info.Labels = s.now().UTC(), s.binding(info.Name).Epoch, snap.Labels
	dir := filepath.Dir(s.SnapshotPath(snap.Volume, snap.ID))
	if err := errors.Join(os.Chmod(dir, 0o711), os.MkdirAll(filepath.Join(dir, usersDir), 0o755)); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(dir, infoFile), info); err != nil {
		return err
	}
	if err := os.Rename(dir, s.root(info.Name)); err != nil {
		return err
	}
	return errors.Join(durable.SyncDir(s.dir), durable.SyncDir(filepath.Dir(dir)), os.Remove(filepath.Join(s.root(info.Name), snapshotFile)))
}
