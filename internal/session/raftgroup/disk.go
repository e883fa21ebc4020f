package raftgroup

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/wal"
)

// disk stores a replica's log and latest snapshot in a directory. A nil disk stores nothing.
type disk struct {
	dir       string
	lock      *os.File
	log       *wal.Log
	buf       []byte
	persisted persistedState
	files     wal.Files

	replacing sync.Mutex // held while the snapshot is replaced
	saved     uint64     // index of the last snapshot that this disk saved
}

// persistedState is the Raft term and vote stored on disk.
type persistedState struct{ term, vote uint64 }

// needsSync records m and reports whether the log must be synced before m is acknowledged. The
// commit index needs no sync, because it can be recovered from the log or from peers. A batch
// therefore costs one sync instead of two.
func (k *persistedState) needsSync(m *raftpb.Message) bool {
	now := *k
	if hs := hardState(m); hs != nil {
		now = persistedState{hs.GetTerm(), hs.GetVote()}
	}
	defer func() { *k = now }()
	return now != *k || len(m.GetEntries()) > 0 || !raft.IsEmptySnap(m.GetSnapshot())
}

// Records of the log.
const (
	entryRecord    = 'E' // term, index, type, data
	stateRecord    = 'C' // term, vote, commit; follows the entries it commits, so a torn tail is never committed
	snapshotRecord = 'S' // index: the log restarts after a snapshot from another node
)

const (
	snapshotName = "snapshot"
	logName      = "log"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// openDisk locks cfg.Dir and loads its contents into cfg.Space and mem. It returns the replay, or
// nil if the directory is empty. least is the minimum size of the in-memory tail.
func openDisk(cfg Config, least int64, mem *raft.MemoryStorage) (*disk, *replay, error) {
	if err := cfg.files.MkdirAll(cfg.Dir); err != nil {
		return nil, nil, err
	}
	d := &disk{dir: cfg.Dir, files: cfg.files}
	found, err := d.open(least, cfg.segment, cfg.Space, mem)
	if err != nil {
		return nil, nil, errors.Join(err, d.close())
	}
	return d, found, nil
}

func (d *disk) open(least, segment int64, space *keyspace.Space, mem *raft.MemoryStorage) (*replay, error) {
	var err error
	if d.lock, err = os.Open(d.dir); err != nil {
		return nil, err
	}
	if err := unix.Flock(int(d.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, fmt.Errorf("lock %s (another process may be using it): %w", d.dir, err)
	}
	if err := d.clean(); err != nil {
		return nil, err
	}
	space.Lock()
	defer space.Unlock()
	defer space.Prefault()()
	meta, err := d.loadSnapshot(space)
	if err != nil && !errors.As(err, new(*fs.PathError)) && !errors.Is(err, wal.ErrCorrupt) {
		err = fmt.Errorf("%w: %w", wal.ErrCorrupt, err) // the file was read, and its content is wrong
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("load snapshot in %s: %w", d.dir, err)
	}
	r := newReplay(space, meta, least)
	if d.log, err = wal.Open(d.files, filepath.Join(d.dir, logName), segment, r.take); err != nil {
		return nil, err
	}
	switch {
	case r.applied > 0:
		return r, r.fill(mem)
	case r.state.GetCommit() > 0 || len(r.entries) > 0:
		return nil, fmt.Errorf("%w: there is a log in %s but no snapshot", wal.ErrCorrupt, d.dir)
	case r.state != nil: // it was joining and had not received its first snapshot
		return r, mem.SetHardState(r.state)
	}
	return nil, nil
}

// store writes messages to disk in order, and syncs the log at the end if needed.
func (d *disk) store(all []*raftpb.Message) error {
	if d == nil {
		return nil
	}
	due := false
	for _, m := range all {
		due = d.persisted.needsSync(m) || due
		if snap := m.GetSnapshot(); snap != nil && !raft.IsEmptySnap(snap) {
			if err := d.log.Sync(); err != nil {
				return err
			}
			if err := d.saveSnapshot(snap.GetMetadata(), writeAll(snap.GetData())); err != nil {
				return err
			}
		}
		records(m, d.record)
	}
	if !due {
		return nil
	}
	return d.log.Sync()
}

// records calls add for each log record that m produces.
func records(m *raftpb.Message, add func(kind byte, mark, a, b, c uint64, data []byte)) {
	if snap := m.GetSnapshot(); !raft.IsEmptySnap(snap) {
		index := snap.GetMetadata().GetIndex()
		add(snapshotRecord, index, 0, index, 0, nil)
	}
	for _, e := range m.GetEntries() {
		add(entryRecord, e.GetIndex(), e.GetTerm(), e.GetIndex(), uint64(e.GetType()), e.GetData())
	}
	if hs := hardState(m); hs != nil {
		add(stateRecord, 0, hs.GetTerm(), hs.GetVote(), hs.GetCommit(), nil)
	}
}

func (d *disk) record(kind byte, mark, a, b, c uint64, data []byte) {
	d.buf = appendRecord(d.buf[:0], kind, a, b, c)
	d.log.Append(mark, d.buf, data)
}

// appendRecord appends a record's header.
func appendRecord(to []byte, kind byte, a, b, c uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(append(to, kind), a), b), c)
}

func writeAll(data []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

// saveSnapshot writes a snapshot and atomically replaces the old one. It may run concurrently with
// store. The format is:
//
//	length u32, metadata, keyspace, crc32c u32 of everything before
func (d *disk) saveSnapshot(meta *raftpb.SnapshotMetadata, write func(io.Writer) error) (err error) {
	f, err := d.files.Create(filepath.Join(d.dir, fmt.Sprintf("%s.%d.tmp", snapshotName, meta.GetIndex())))
	if err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	defer func() {
		if err != nil {
			f.Close()
			os.Remove(f.Name()) //nolint:errcheck // best-effort cleanup
			err = fmt.Errorf("save snapshot: %w", err)
		}
	}()
	sum := crc32.New(castagnoli)
	out := bufio.NewWriterSize(d.files.Trickle(f), 1<<20)
	both := io.MultiWriter(out, sum)
	head, err := proto.Marshal(meta)
	if err != nil {
		return err
	}
	if err = binary.Write(both, binary.LittleEndian, uint32(len(head))); err != nil {
		return err
	}
	if _, err = both.Write(head); err != nil {
		return err
	}
	if err = write(both); err != nil {
		return err
	}
	if err = binary.Write(out, binary.LittleEndian, sum.Sum32()); err != nil {
		return err
	}
	if err = out.Flush(); err != nil {
		return err
	}
	if err = d.files.Sync(f); err != nil {
		return err
	}
	if err = f.Close(); err != nil {
		return err
	}
	return d.replaceSnapshot(f.Name(), meta.GetIndex())
}

// replaceSnapshot makes the file at path the snapshot. It returns keyspace.ErrAborted if a later one came from the leader meanwhile.
func (d *disk) replaceSnapshot(path string, index uint64) error {
	d.replacing.Lock()
	defer d.replacing.Unlock()
	if index < d.saved {
		return keyspace.ErrAborted
	}
	if err := d.files.Rename(path, filepath.Join(d.dir, snapshotName)); err != nil {
		return err
	}
	d.saved = index
	return d.files.SyncDir(d.dir)
}

// clean removes snapshots that a former process did not finish.
func (d *disk) clean() error {
	left, err := filepath.Glob(filepath.Join(d.dir, snapshotName+".*.tmp"))
	for _, path := range left {
		err = errors.Join(err, os.Remove(path))
	}
	return err
}

// loadSnapshot reads the snapshot into space, whose lock is held.
func (d *disk) loadSnapshot(space *keyspace.Space) (*raftpb.SnapshotMetadata, error) {
	f, err := os.Open(filepath.Join(d.dir, snapshotName))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() < 8 {
		return nil, io.ErrUnexpectedEOF
	}
	in := &checksumReader{in: bufio.NewReaderSize(io.LimitReader(f, info.Size()-4), 1<<20), sum: crc32.New(castagnoli)}
	meta, err := readMeta(in, info.Size())
	if err != nil {
		return nil, err
	}
	if err := space.Load(in); err != nil {
		return nil, err
	}
	if _, err := io.Copy(io.Discard, in); err != nil {
		return nil, err
	}
	var want uint32
	if err := binary.Read(f, binary.LittleEndian, &want); err != nil {
		return nil, err
	}
	if got := in.sum.Sum32(); got != want {
		return nil, fmt.Errorf("%w: checksum %08x, want %08x", wal.ErrCorrupt, got, want)
	}
	return meta, nil
}

func readMeta(in io.Reader, most int64) (*raftpb.SnapshotMetadata, error) {
	var n uint32
	if err := binary.Read(in, binary.LittleEndian, &n); err != nil {
		return nil, err
	}
	if int64(n) > most {
		return nil, io.ErrUnexpectedEOF
	}
	head := make([]byte, n)
	if _, err := io.ReadFull(in, head); err != nil {
		return nil, err
	}
	var meta raftpb.SnapshotMetadata
	return &meta, proto.Unmarshal(head, &meta)
}

// checksumReader computes a checksum of the data read.
type checksumReader struct {
	in  io.Reader
	sum hash.Hash32
}

func (s *checksumReader) Read(p []byte) (int, error) {
	n, err := s.in.Read(p)
	s.sum.Write(p[:n])
	return n, err
}

func (d *disk) close() error {
	if d == nil || d.lock == nil {
		return nil
	}
	if d.log == nil {
		return d.lock.Close()
	}
	return errors.Join(d.log.Close(), d.lock.Close())
}

func newReader(data []byte) io.Reader { return bytes.NewReader(data) }

func unmarshal(data []byte, m proto.Message) error { return proto.Unmarshal(data, m) }
