package etcd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// checkWAL returns an error if acknowledged entries are unreadable in the WAL of the member in dir.
// A torn final write is harmless: it was not acknowledged, and etcd truncates it. But etcd also
// truncates at a bad length or zeros in the middle of the log, and so loses all later entries.
func checkWAL(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "member", "wal", "*.wal")) // their names sort by age
	if err != nil {
		return err
	}
	var log walReader
	for i, file := range files {
		data, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("read log: %w", err)
		}
		var seq, first uint64
		if _, err := fmt.Sscanf(filepath.Base(file), "%016x-%016x.wal", &seq, &first); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "%s is not a valid log file name", file)
		}
		if first > 0 {
			log.last = max(log.last, first-1)
		}
		end := log.read(data)
		committed, more := committedAfter(data[end:])
		if newest := i == len(files)-1; newest && committed > log.last || !newest && more {
			return holdfast.Errorf(holdfast.ErrUnavailable, "%s is damaged at byte %d, and acknowledged writes follow the damage. If the cluster has other members, remove %s and restart the agent: it fetches the state from them. Otherwise, restore that directory from a copy", file, end, dir)
		}
	}
	return nil
}

// castagnoli is the table for the WAL's rolling checksum.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// walReader tracks the valid prefix of a WAL.
type walReader struct {
	last uint64 // index of the last entry
	sum  uint32
}

// read scans one file and returns the offset at which its valid records end.
func (l *walReader) read(data []byte) (end int) {
	for {
		r, size := record(data[end:])
		if r == nil {
			return end
		}
		if r.GetType() == wal.CrcType {
			l.sum = r.GetCrc()
		} else if l.sum = crc32.Update(l.sum, castagnoli, r.GetData()); l.sum != r.GetCrc() {
			return end
		}
		var e raftpb.Entry
		if r.GetType() == wal.EntryType && proto.Unmarshal(r.GetData(), &e) == nil {
			l.last = e.GetIndex()
		}
		end += size
	}
}

// committedAfter scans the data after a damaged spot. It returns the highest commit index recorded
// there, and whether it found any valid record. A record is valid if its checksum continues that of
// its predecessor.
func committedAfter(data []byte) (committed uint64, more bool) {
	const alignment = 8
	for at := 0; at < len(data); {
		first, size := record(data[at:])
		if first == nil {
			at += alignment
			continue
		}
		next, sum := at+size, first.GetCrc()
		for next < len(data) {
			r, size := record(data[next:])
			if r == nil {
				break
			}
			if sum = crc32.Update(sum, castagnoli, r.GetData()); sum != r.GetCrc() {
				break
			}
			more = true
			var state raftpb.HardState
			if r.GetType() == wal.StateType && proto.Unmarshal(r.GetData(), &state) == nil {
				committed = max(committed, state.GetCommit())
			}
			next += size
		}
		if at += alignment; next > at+size {
			at = next
		}
	}
	return committed, more
}

// record returns the record at the start of data and its framed size, or nil. The lower 56 bits of
// the 8-byte header hold the length. The top byte holds the padding size, which is valid if the
// sign bit is set.
func record(data []byte) (*walpb.Record, int) {
	const header = 8
	if len(data) < header {
		return nil, 0
	}
	field := binary.LittleEndian.Uint64(data)
	length, fill := field&(1<<56-1), uint64(0)
	if int64(field) < 0 {
		fill = field >> 56 & 7
	}
	if length == 0 || length > uint64(len(data)-header) || length+fill > uint64(len(data)-header) {
		return nil, 0
	}
	var r walpb.Record
	if proto.Unmarshal(data[header:header+length], &r) != nil || r.GetType() < wal.MetadataType || r.GetType() > wal.SnapshotType {
		return nil, 0
	}
	return &r, int(header + length + fill)
}
