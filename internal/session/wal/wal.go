// Package wal implements a write-ahead log of checksummed records in fixed-size segments. Records
// are durable when Sync returns. After a crash, Open returns every synced record and possibly some
// unsynced ones. Damage before the last sync is reported as an error.
//
// A segment is named by its number. It is a recycled segment or preallocated with zeros, so a sync
// writes no metadata. The record format is:
//
//	length u32 | crc32c u32 of segment number, position, synced, kind and data | synced u64 | kind u8 | data | padding to 8 bytes
//
// synced is the offset up to which the segment was durable when the record was written. A damaged
// record is corruption if a later record shows that it was synced. Otherwise it is a torn write.
//
// May import only sys/durable, the standard library and golang.org/x/sys.
package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// ErrCorrupt means that synced records are unreadable. The files are left unchanged.
var ErrCorrupt = errors.New("log is corrupt")

const (
	head      = 17
	align     = 8
	kindData  = 1
	kindSeal  = 2 // ends a segment that has a successor
	suffix    = ".wal"
	tempName  = "next.tmp"
	spareName = "spare.tmp"
	zeroBlock = 1 << 20
)

// DefaultSegment is the size of segments in bytes.
const DefaultSegment = 32 << 20

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Log is an open log. It is not safe for concurrent use.
type Log struct {
	files     Files
	dir       string
	size      int64 // of segments
	segments  []segment
	file      *os.File
	at        int64  // where the next record goes
	synced    int64  // offset up to which the file is durable
	buf       []byte // unwritten records, starting at offset at
	next      chan prepared
	preparing bool  // a segment is being prepared and will arrive on next
	failed    error // first write error; the file's state is unknown after it
}

type segment struct {
	number uint64
	mark   uint64 // highest mark of its records
}

type prepared struct {
	file *os.File
	err  error
}

// Open opens or creates the log in dir and calls read for each record in order. read must not
// retain the record. size is the size of new segments, or 0 for the default. Open returns
// ErrCorrupt if records are missing.
func Open(files Files, dir string, size int64, read func(record []byte) (mark uint64, err error)) (*Log, error) {
	if size == 0 {
		size = DefaultSegment
	}
	if err := files.MkdirAll(dir); err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	l := &Log{files: files, dir: dir, size: size, next: make(chan prepared, 1)}
	if err := l.load(read); err != nil {
		return nil, fmt.Errorf("open log in %s: %w", dir, err)
	}
	if l.file == nil {
		if err := l.begin(); err != nil {
			return nil, fmt.Errorf("open log in %s: %w", dir, err)
		}
	}
	return l, nil
}

// Exists reports whether dir holds a log.
func Exists(dir string) (bool, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), suffix) }), err
}

func (l *Log) path(number uint64) string {
	return filepath.Join(l.dir, fmt.Sprintf("%016x%s", number, suffix))
}

func (l *Log) load(read func([]byte) (uint64, error)) error {
	entries, err := os.ReadDir(l.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name, ok := strings.CutSuffix(e.Name(), suffix)
		if !ok {
			continue
		}
		n, err := strconv.ParseUint(name, 16, 64)
		if err != nil {
			return fmt.Errorf("%w: %s is not a segment", ErrCorrupt, e.Name())
		}
		l.segments = append(l.segments, segment{number: n})
	}
	slices.SortFunc(l.segments, func(a, b segment) int { return int(int64(a.number - b.number)) })
	for i := range l.segments {
		if i > 0 && l.segments[i].number != l.segments[i-1].number+1 {
			return fmt.Errorf("%w: segment %d is missing", ErrCorrupt, l.segments[i].number-1)
		}
	}
	type content struct {
		data []byte
		size int64
		err  error
	}
	contents, used, ended := make(chan content), make(chan []byte, 2), make(chan struct{})
	defer close(ended)
	used <- nil
	used <- nil
	all := slices.Clone(l.segments)
	go func() { // read the next segment while the current one is processed
		for _, s := range all {
			var next content
			select {
			case buf := <-used:
				next.data, next.size, next.err = readFile(buf[:0], l.path(s.number))
			case <-ended:
				return
			}
			select {
			case contents <- next:
			case <-ended:
				return
			}
		}
	}()
	for i := range l.segments {
		next := <-contents
		if next.err != nil {
			return next.err
		}
		if err := l.loadSegment(i, next.data, next.size, read); err != nil {
			return err
		}
		used <- next.data
	}
	return nil
}

var zeros [zeroBlock]byte

// readFile reads a file into buf, omitting trailing zeros. Most of the last segment is zeros, and
// touching new memory is slow.
func readFile(buf []byte, path string) (data []byte, size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return buf, 0, err
	}
	defer f.Close()
	for block := make([]byte, zeroBlock); ; {
		n, err := io.ReadFull(f, block)
		if !bytes.Equal(block[:n], zeros[:n]) {
			for int64(len(buf)) < size {
				buf = append(buf, zeros[:min(zeroBlock, size-int64(len(buf)))]...)
			}
			buf = append(buf, block[:n]...)
		}
		switch size += int64(n); err {
		case nil:
		case io.EOF, io.ErrUnexpectedEOF:
			return buf, size, nil
		default:
			return buf, size, err
		}
	}
}

func (l *Log) loadSegment(i int, data []byte, size int64, read func([]byte) (uint64, error)) error {
	s, last := &l.segments[i], i == len(l.segments)-1
	var at, synced int64
	for {
		r, ok := parse(data, size, at, s.number)
		if !ok {
			break
		}
		synced = r.synced
		if at += r.length(); r.kind == kindSeal {
			if !last {
				return nil
			}
			// The crash came before the next segment, and perhaps before the seal was synced.
			if err := l.reopen(s.number, data, size, synced, at); err != nil {
				return err
			}
			l.file.Close()
			return l.begin()
		}
		mark, err := read(r.data)
		if err != nil {
			return err
		}
		s.mark = max(s.mark, mark)
	}
	if !last {
		return fmt.Errorf("%w: segment %d ends at %d without a seal", ErrCorrupt, s.number, at)
	}
	if later, ok := syncedLater(data, size, at, s.number); ok {
		return fmt.Errorf("%w: segment %d is damaged at %d, which was synced before %d was written", ErrCorrupt, s.number, at, later)
	}
	return l.reopen(s.number, data, size, synced, at)
}

// reopen resumes writing to a segment at offset at. It zeroes the rest, which may hold partial
// records. It rewrites the records from synced on, because after a failed sync the kernel serves
// them from its cache but never writes them.
func (l *Log) reopen(number uint64, data []byte, size, synced, at int64) error {
	f, err := os.OpenFile(l.path(number), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	end := int64(len(data))
	for end > at && data[end-1] == 0 {
		end--
	}
	tail := make([]byte, max(end, at)-synced)
	copy(tail[:at-synced], data[synced:])
	if err = l.files.writeAt(f, tail, synced); err == nil {
		err = l.files.Sync(f)
	}
	if err == nil {
		err = l.files.SyncDir(l.dir) // this sync may have failed when the segment was renamed
	}
	if err != nil {
		f.Close()
		return err
	}
	l.file, l.at, l.synced, l.size = f, at, at, max(size, at)
	return nil
}

type parsed struct {
	kind   byte
	synced int64
	data   []byte
}

func (r parsed) length() int64 { return padded(len(r.data)) }

func padded(n int) int64 { return int64(head+n+align-1) / align * align }

// parse reads the record at offset at in a segment of size bytes. data omits the segment's trailing
// zeros.
func parse(data []byte, size, at int64, number uint64) (parsed, bool) {
	if at+head > int64(len(data)) {
		return parsed{}, false // the last header byte is the kind, which is never zero
	}
	h := data[at:]
	n := int64(binary.LittleEndian.Uint32(h))
	if n < head || n > size-at {
		return parsed{}, false
	}
	if lack := n - int64(len(h)); lack > 0 {
		h = append(slices.Clip(h), make([]byte, lack)...)
	}
	if checksum(number, at, h[8:n]) != binary.LittleEndian.Uint32(h[4:]) {
		return parsed{}, false
	}
	return parsed{h[16], int64(binary.LittleEndian.Uint64(h[8:])), h[head:n]}, true
}

func checksum(number uint64, at int64, rest []byte) uint32 {
	var where [16]byte
	binary.LittleEndian.PutUint64(where[:], number)
	binary.LittleEndian.PutUint64(where[8:], uint64(at))
	return crc32.Update(crc32.Checksum(where[:], castagnoli), castagnoli, rest)
}

// syncedLater looks for a later record that proves that offset at had been synced.
func syncedLater(data []byte, size, at int64, number uint64) (int64, bool) {
	for i := at + align; i+head <= int64(len(data)); i += align {
		// A record's synced offset cannot exceed its own. This check avoids checksumming most data
		// that only looks like a record.
		if synced := int64(binary.LittleEndian.Uint64(data[i+8:])); synced <= at || synced > i {
			continue
		}
		if _, ok := parse(data, size, i, number); ok {
			return i, true
		}
	}
	return 0, false
}

// Append buffers a record until the next Sync. mark is an increasing number, chosen by the caller,
// that Drop uses.
func (l *Log) Append(mark uint64, parts ...[]byte) {
	n := 0
	for _, p := range parts {
		n += len(p)
	}
	if used := l.at + int64(len(l.buf)); used > 0 && used+padded(n)+padded(0) > l.size {
		l.rotate()
	}
	l.add(kindData, parts...)
	s := &l.segments[len(l.segments)-1]
	s.mark = max(s.mark, mark)
}

func (l *Log) add(kind byte, parts ...[]byte) {
	from := len(l.buf)
	at := l.at + int64(from)
	l.buf = append(l.buf, make([]byte, head)...)
	for _, p := range parts {
		l.buf = append(l.buf, p...)
	}
	r := l.buf[from:]
	binary.LittleEndian.PutUint32(r, uint32(len(r)))
	binary.LittleEndian.PutUint64(r[8:], uint64(l.synced))
	r[16] = kind
	binary.LittleEndian.PutUint32(r[4:], checksum(l.segments[len(l.segments)-1].number, at, r[8:]))
	for len(l.buf)%align != 0 {
		l.buf = append(l.buf, 0)
	}
}

// Sync writes the appended records and waits until they are durable. After an error every later
// Sync fails too, because data that the kernel dropped cannot be rewritten.
func (l *Log) Sync() error {
	if l.failed == nil && len(l.buf) > 0 {
		l.failed = l.write()
	}
	return l.failed
}

func (l *Log) write() error {
	if err := l.files.writeAt(l.file, l.buf, l.at); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	if err := l.files.Sync(l.file); err != nil {
		return fmt.Errorf("sync log: %w", err)
	}
	l.at += int64(len(l.buf))
	l.synced = l.at
	if l.buf = l.buf[:0]; cap(l.buf) > 8<<20 {
		l.buf = nil
	}
	if l.at > l.size/2 {
		l.prepareNext()
	}
	return nil
}

// prepareNext creates the next segment in the background, so that rotate need not wait.
func (l *Log) prepareNext() {
	if !l.preparing {
		l.preparing = true
		go func() {
			f, err := l.make()
			l.next <- prepared{f, err}
		}()
	}
}

// make creates a segment by recycling a dropped one, or from zeros. Old records fail their checksum
// under a new segment number.
func (l *Log) make() (*os.File, error) {
	path := filepath.Join(l.dir, tempName)
	if err := l.files.Rename(filepath.Join(l.dir, spareName), path); err == nil {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if info, err2 := f.Stat(); err == nil && err2 == nil && info.Size() >= l.size {
			return f, nil
		}
		f.Close()
	}
	return l.zeroed(path, l.size)
}

// rotate seals the current segment and starts the next.
func (l *Log) rotate() {
	l.add(kindSeal)
	if l.Sync() != nil {
		return
	}
	l.file.Close()
	l.file = nil
	l.prepareNext()
	p := <-l.next
	l.preparing = false
	if p.err != nil { // the error may be stale, such as a disk that was full
		p.file, p.err = l.make()
	}
	if l.failed = p.err; p.err == nil {
		l.failed = l.adopt(p.file)
	}
}

// begin creates the next segment synchronously.
func (l *Log) begin() error {
	f, err := l.zeroed(filepath.Join(l.dir, tempName), l.size)
	if err != nil {
		return err
	}
	return l.adopt(f)
}

func (l *Log) adopt(f *os.File) error {
	number := uint64(1)
	if n := len(l.segments); n > 0 {
		number = l.segments[n-1].number + 1
	}
	err := l.files.Rename(f.Name(), l.path(number))
	if err == nil {
		err = l.files.SyncDir(l.dir)
	}
	if err != nil {
		f.Close()
		return err
	}
	l.segments = append(l.segments, segment{number: number})
	l.file, l.at, l.synced = f, 0, 0
	return nil
}

func (l *Log) zeroed(path string, size int64) (*os.File, error) {
	f, err := l.files.Create(path)
	if err != nil {
		return nil, err
	}
	for at := int64(0); at < size && err == nil; at += zeroBlock {
		_, err = l.files.Trickle(f).Write(zeros[:min(zeroBlock, size-at)])
	}
	if err == nil {
		err = l.files.Sync(f)
	}
	if err != nil {
		f.Close()
		os.Remove(path) //nolint:errcheck // it would hold the last free space
		return nil, fmt.Errorf("create log segment: %w", err)
	}
	return f, nil
}

// Drop removes the segments whose records all have marks up to mark, except the current segment.
func (l *Log) Drop(mark uint64) error {
	for len(l.segments) > 1 && l.segments[0].mark <= mark {
		// Keep it for recycling: a file with allocated blocks is written in half the time.
		if err := l.files.Rename(l.path(l.segments[0].number), filepath.Join(l.dir, spareName)); err != nil {
			return fmt.Errorf("remove log segment: %w", err)
		}
		l.segments = l.segments[1:]
	}
	return l.files.SyncDir(l.dir)
}

// Close closes the log. Unsynced records are lost.
func (l *Log) Close() error {
	var err error
	if l.file != nil {
		err = l.file.Close()
	}
	if l.preparing {
		if p := <-l.next; p.file != nil {
			p.file.Close()
		}
	}
	return err
}
