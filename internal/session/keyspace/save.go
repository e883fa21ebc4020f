package keyspace

import (
	"encoding/binary"
	"errors"
	"math"
)

// saver and loader write and read the parts of an object.
type saver []byte

func (b *saver) uint(n uint64)   { *b = binary.AppendUvarint(*b, n) }
func (b *saver) string(s string) { b.uint(uint64(len(s))); *b = append(*b, s...) }

type loader struct {
	in  []byte
	bad bool
}

func (l *loader) uint() uint64 {
	n, size := binary.Uvarint(l.in)
	if size <= 0 {
		l.bad, l.in = true, nil
		return 0
	}
	l.in = l.in[size:]
	return n
}

func (l *loader) bytes() []byte { return l.take(l.uint()) }

func (l *loader) take(n uint64) []byte {
	if n > uint64(len(l.in)) {
		l.bad, l.in = true, nil
		return nil
	}
	b := l.in[:n]
	l.in = l.in[n:]
	return b
}

// count reads an element count. Each element takes at least one byte.
func (l *loader) count() int {
	n := l.uint()
	if n > uint64(len(l.in)) {
		l.bad = true
		return 0
	}
	return int(n)
}

func (h *hash) save(out []byte) []byte {
	b := saver(out)
	b.uint(uint64(h.len()))
	for i := range h.keys {
		b.string(h.keys[i])
		b.string(h.values[i])
	}
	return b
}

func (s *set) save(out []byte) []byte {
	b := saver(out)
	b.uint(uint64(s.len()))
	for _, k := range s.keys {
		b.string(k)
	}
	return b
}

func (z *zset) save(out []byte) []byte {
	b := saver(out)
	b.uint(uint64(z.len()))
	for i := range z.keys {
		b.string(z.keys[i])
		b.uint(math.Float64bits(z.values[i]))
	}
	return b
}

func (l *list) save(out []byte) []byte {
	b := saver(out)
	b.uint(uint64(l.len()))
	for i := range l.len() {
		b.string(*l.at(i))
	}
	return b
}

func (s *stream) save(out []byte) []byte {
	b := saver(out)
	b.uint(s.last.ms)
	b.uint(s.last.seq)
	b.uint(uint64(s.len()))
	for i := range s.entries {
		e := &s.entries[i]
		b.uint(e.id.ms)
		b.uint(e.id.seq)
		b.uint(uint64(len(e.fields)))
		for _, f := range e.fields {
			b.string(f)
		}
	}
	return b
}

var errDamaged = errors.New("data is corrupt")

func loadObject(k kind, body []byte) (object, error) {
	l := &loader{in: body}
	var o object
	switch k {
	case hashKind:
		h := &hash{}
		for range l.count() {
			h.set(l.bytes(), string(l.bytes()))
		}
		o = h
	case setKind:
		s := &set{}
		for range l.count() {
			s.put(l.bytes(), struct{}{})
		}
		o = s
	case zsetKind:
		z := newZset()
		for range l.count() {
			z.set(l.bytes(), math.Float64frombits(l.uint()))
		}
		o = z
	case listKind:
		s := &list{}
		for range l.count() {
			s.push(string(l.bytes()), false)
		}
		o = s
	case streamKind:
		o = loadStream(l)
	}
	if o == nil || l.bad || len(l.in) > 0 {
		return nil, errDamaged
	}
	return o, nil
}

func loadStream(l *loader) *stream {
	s := &stream{last: id{l.uint(), l.uint()}}
	for range l.count() {
		e := entry{id: id{l.uint(), l.uint()}}
		for range l.count() {
			e.fields = append(e.fields, string(l.bytes()))
		}
		s.entries = append(s.entries, e)
		s.bytes += e.weight()
	}
	return s
}
