package keyspace

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
)

// Snapshot writes a point-in-time copy of a keyspace while commands continue. It is written in
// parts, and a record that is about to change is copied first. Commands therefore wait at most for
// one part or one large value.
//
// The format is SnapshotMagic followed by frames, each with a u32 length: the head, the records, an
// empty frame, and a tail that older versions ignore.
type Snapshot struct {
	space   *Space
	head    []byte
	tail    []byte
	kept    marks    // records already written, or newer than the snapshot
	early   [][]byte // frames of records copied before they changed
	db      int
	cursor  uint64 // of walk
	aborted bool
}

// ErrAborted means that the keyspace was flushed or replaced during a snapshot. Start a new one.
var ErrAborted = errors.New("snapshot was interrupted by a flush")

// SnapshotMagic begins every snapshot and names its version.
const SnapshotMagic = "holdfast sessions 2\n"

const (
	partSize  = 64 << 10 // approximate frame size
	frameHead = 4
)

// marks is a bitmap of slab slots, by chunk.
type marks []*[perChunk / 64]uint64

// set reports whether the bit was clear.
func (m *marks) set(at ref) bool {
	chunk, i := int(at/perChunk), at%perChunk
	if chunk >= len(*m) {
		*m = append(*m, make(marks, chunk+1-len(*m))...)
	}
	bits := (*m)[chunk]
	if bits == nil {
		bits = new([perChunk / 64]uint64)
		(*m)[chunk] = bits
	}
	before := bits[i/64]
	bits[i/64] |= 1 << (i % 64)
	return before != bits[i/64]
}

// Snapshot starts a snapshot. Only one can be in progress. The caller must hold the lock.
func (s *Space) Snapshot() (*Snapshot, error) {
	if s.snap != nil {
		return nil, errors.New("a snapshot is already in progress")
	}
	s.snap = &Snapshot{space: s, head: s.saveHead(), tail: s.saveTail(), kept: make(marks, len(s.slab.chunks))}
	return s.snap, nil
}

func (s *Space) saveHead() []byte {
	out := binary.LittleEndian.AppendUint64(nil, s.seed)
	out = binary.LittleEndian.AppendUint64(out, uint64(s.clock))
	out = binary.LittleEndian.AppendUint32(out, s.change)
	out = binary.LittleEndian.AppendUint16(out, uint16(s.events))
	out = binary.LittleEndian.AppendUint32(out, uint32(len(s.origins)))
	ids := make([]uint64, 0, len(s.origins))
	for id := range s.origins {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids {
		out = binary.LittleEndian.AppendUint64(out, id)
		out = binary.LittleEndian.AppendUint64(out, s.origins[id].sequence)
		out = binary.LittleEndian.AppendUint64(out, uint64(s.origins[id].at))
	}
	hashes := slices.Sorted(maps.Keys(s.scripts.text))
	out = binary.AppendUvarint(out, uint64(len(hashes)))
	for _, hash := range hashes {
		out = binary.AppendUvarint(out, uint64(len(s.scripts.text[hash])))
		out = append(out, s.scripts.text[hash]...)
	}
	return out
}

// tailLayout is the version of the tail frame. Version 2 has only the limits, if they are set.
// Version 3 always has them, followed by whether they are set, and the announcements. Version 4
// adds the skew.
const tailLayout = 4

func (s *Space) saveTail() []byte {
	var b saver
	set := 0
	if s.limitsSet {
		set = 1
	}
	for _, n := range []int64{tailLayout, s.limits.Keys, s.limits.Bytes, int64(s.limits.Key), int64(s.limits.Value), int64(set)} {
		b.uint(uint64(n))
	}
	s.savePresence(&b)
	b.uint(uint64(s.skew))
	return b
}

func (n *Snapshot) abort() { n.aborted, n.early = true, nil }

// before copies the record at at, which is about to change, unless it was already written.
func (n *Snapshot) before(d *db, at ref) {
	if n.aborted || !n.kept.set(at) {
		return
	}
	last := len(n.early) - 1
	if last < 0 || len(n.early[last]) >= partSize {
		n.early = append(n.early, make([]byte, frameHead, partSize+partSize/8))
		last++
	}
	n.early[last] = n.space.saveRecord(n.early[last], d, n.space.slab.at(at))
}

// Next appends the next part to out. It holds the lock while it copies the part. It returns io.EOF
// with the last part, which ends the snapshot.
func (n *Snapshot) Next(out []byte) ([]byte, error) {
	s := n.space
	s.Lock()
	defer s.Unlock()
	from := len(out)
	switch {
	case n.aborted:
		if s.snap == n {
			s.snap = nil
		}
		return out, ErrAborted
	case n.head != nil:
		out = append(append(append(out, SnapshotMagic...), 0, 0, 0, 0), n.head...)
		n.head = nil
		return framed(out, from+len(SnapshotMagic)), nil
	case len(n.early) > 0:
		out = append(out, n.early[0]...)
		n.early[0] = nil
		n.early = n.early[1:]
		return framed(out, from), nil
	}
	out = append(out, 0, 0, 0, 0)
	if n.db == Databases {
		s.snap = nil
		out = append(append(out, 0, 0, 0, 0), n.tail...)
		return framed(out, from+frameHead), io.EOF
	}
	if out = n.walk(out); len(out) == from+frameHead {
		return out[:from], nil // all of these records were already written
	}
	return framed(out, from), nil
}

// framed fills in the length of the frame that begins at at.
func framed(out []byte, at int) []byte {
	put32(out[at:], uint32(len(out)-at-frameHead))
	return out
}

// walk appends the records of the next part.
func (n *Snapshot) walk(out []byte) []byte {
	s := n.space
	if d := s.dbs[n.db]; d != nil {
		n.cursor = s.walk(d, n.cursor, partSize, func(at ref, r record) int64 {
			before := len(out)
			if n.kept.set(at) {
				out = s.saveRecord(out, d, r)
			}
			return int64(recordHead + len(out) - before)
		})
	}
	if n.cursor == 0 {
		n.db++
	}
	return out
}

// Abandon cancels a snapshot.
func (n *Snapshot) Abandon() {
	n.space.Lock()
	defer n.space.Unlock()
	if n.space.snap == n {
		n.space.snap = nil
	}
}

func (s *Space) saveRecord(out []byte, d *db, r record) []byte {
	out = append(out, byte(r.kind()), byte(d.number))
	out = append(out, r[:12]...) // expiry and version
	out = binary.AppendUvarint(out, uint64(r.keyLen()))
	out = append(out, r.key()...)
	if r.kind() == stringKind {
		out = binary.AppendUvarint(out, uint64(r.size()))
		return append(out, r.str()...)
	}
	body := s.heap.all[r.size()].save(nil)
	out = binary.AppendUvarint(out, uint64(len(body)))
	return append(out, body...)
}

// Load replaces the contents of s with a snapshot, reading from up to the snapshot's end. After an
// error s must not be used.
func (s *Space) Load(from io.Reader) error {
	if s.snap != nil {
		s.snap.abort()
	}
	s.dbs, s.slab, s.heap, s.keys, s.snap, s.origins = [Databases]*db{}, slab{prefaulter: s.slab.prefaulter}, objects{}, 0, nil, nil
	s.limitsSet, s.skew = false, 0
	clear(s.present)
	if err := s.load(from); err != nil {
		return fmt.Errorf("load snapshot: %w", err)
	}
	if s.hooks.Loaded != nil {
		s.hooks.Loaded()
	}
	return nil
}

func (s *Space) load(from io.Reader) error {
	var magic [len(SnapshotMagic)]byte
	if _, err := io.ReadFull(from, magic[:]); err != nil {
		return noEOF(err)
	}
	if string(magic[:]) != SnapshotMagic {
		return errors.New("not a snapshot, or an unsupported version")
	}
	frame, err := readFrame(from, nil)
	if err == nil {
		err = s.loadHead(frame)
	}
	for err == nil {
		if frame, err = readFrame(from, frame[:0]); err == nil && len(frame) == 0 {
			return s.loadTail(from)
		}
		for l := (&loader{in: frame}); len(l.in) > 0 && err == nil; {
			err = s.loadRecord(l)
		}
	}
	return noEOF(err)
}

func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// readFrame appends the next frame's payload to buf. It returns io.EOF if there is none.
func readFrame(in io.Reader, buf []byte) ([]byte, error) {
	var head [frameHead]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return buf, err
	}
	const step = 1 << 20 // grow as data arrives, in case the length is wrong
	for n := int(le32(head[:])); n > 0; {
		part, at := min(n, step), len(buf)
		buf = slices.Grow(buf, part)[:at+part]
		if _, err := io.ReadFull(in, buf[at:]); err != nil {
			return buf, noEOF(err)
		}
		n -= part
	}
	return buf, nil
}

func (s *Space) loadHead(in []byte) error {
	l := &loader{in: in}
	h := l.take(26)
	if l.bad {
		return errDamaged
	}
	s.seed = binary.LittleEndian.Uint64(h)
	s.clock = int64(binary.LittleEndian.Uint64(h[8:]))
	s.change = le32(h[16:])
	s.events = events(binary.LittleEndian.Uint16(h[20:]))
	n := le32(h[22:])
	if n > maxOrigins {
		return fmt.Errorf("%d origins", n)
	}
	s.origins = origins{}
	for range n {
		o := l.take(24)
		if l.bad {
			return errDamaged
		}
		s.origins[binary.LittleEndian.Uint64(o)] = lastBatch{
			binary.LittleEndian.Uint64(o[8:]), int64(binary.LittleEndian.Uint64(o[16:])),
		}
	}
	s.scripts = scripts{}
	for range l.count() {
		s.scripts.keep(string(l.bytes()))
	}
	if l.bad || len(l.in) > 0 {
		return errDamaged
	}
	return nil
}

// loadTail reads what comes after the records, if anything does.
func (s *Space) loadTail(from io.Reader) error {
	tail, err := readFrame(from, nil)
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err != nil {
		return err
	}
	l := &loader{in: tail}
	layout := l.uint()
	if len(l.in) > 0 {
		limits := Limits{int64(l.uint()), int64(l.uint()), int(l.uint()), int(l.uint())}
		if layout < 3 || l.uint() == 1 {
			s.limits, s.limitsSet = limits.WithDefaults(), true
		}
	}
	if layout >= 3 {
		s.loadPresence(l)
	}
	if layout >= 4 {
		s.skew = int64(l.uint())
	}
	if l.bad {
		return errDamaged
	}
	return nil
}

func (s *Space) loadRecord(l *loader) error {
	h, key, body := l.take(14), l.bytes(), l.bytes()
	if l.bad || len(key) > 1<<16-1 || h[1] >= Databases {
		return errDamaged
	}
	k, n := kind(h[0]), len(body)
	d := s.db(int(h[1]), true)
	p := s.find(d, key)
	if k != stringKind {
		o, err := loadObject(k, body)
		if err != nil {
			return err
		}
		n = s.heap.add(o)
		s.heap.bytes += o.weight()
	}
	change := s.change
	r := s.write(d, &p, key, k, n)
	if r == nil {
		return errors.New("out of addresses")
	}
	if k == stringKind {
		copy(r.str(), body)
	}
	s.change = change
	put32(r[8:], le32(h[10:]))
	s.setExpiry(p, int64(binary.LittleEndian.Uint64(h[2:])))
	return nil
}

// Begin is like Snapshot but takes the lock itself.
func (s *Space) Begin() (*Snapshot, error) {
	s.Lock()
	defer s.Unlock()
	return s.Snapshot()
}

// Save writes the rest of the snapshot to w. It ends the snapshot even if w fails.
func (n *Snapshot) Save(w io.Writer) error {
	defer n.Abandon()
	var part []byte
	for {
		var end error
		part, end = n.Next(part[:0])
		if end != nil && !errors.Is(end, io.EOF) {
			return end
		}
		if _, err := w.Write(part); err != nil {
			return fmt.Errorf("write snapshot: %w", err)
		}
		if end != nil {
			return nil
		}
	}
}
