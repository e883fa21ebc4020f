package keyspace

import "unsafe"

// objects holds the non-string values by index. Records store the index, so they contain no
// pointers.
type objects struct {
	all   []object
	idle  []int
	bytes int64 // approximate total size
}

// object is a value that is not a string.
type object interface {
	kind() kind
	len() int
	weight() int64          // approximate size in bytes
	save(out []byte) []byte // appends what load reads
}

func (o *objects) add(v object) int {
	if n := len(o.idle); n > 0 {
		i := o.idle[n-1]
		o.idle = o.idle[:n-1]
		o.all[i] = v
		return i
	}
	o.all = append(o.all, v)
	return len(o.all) - 1
}

func (o *objects) remove(i int) {
	o.bytes -= o.all[i].weight()
	o.all[i] = nil
	o.idle = append(o.idle, i)
}

// dict is an ordered map with string keys, shared by hashes, sets and sorted sets. A small dict is
// searched linearly, and a large one has an index.
//
// Between commands a small dict never has an index (see settle). The order after a removal depends
// on whether there is one, and it must match on a replica that loaded the dict from a snapshot.
type dict[V any] struct {
	keys   []string
	values []V
	index  map[string]int32
	bytes  int64 // size of the keys plus estimated overhead
}

const (
	indexFrom = 24
	perMember = 40
)

func (m *dict[V]) find(key []byte) int {
	if m.index != nil {
		if i, ok := m.index[string(key)]; ok {
			return int(i)
		}
		return -1
	}
	for i, k := range m.keys {
		if k == string(key) {
			return i
		}
	}
	return -1
}

// put reports whether key is new.
func (m *dict[V]) put(key []byte, value V) bool {
	if i := m.find(key); i >= 0 {
		m.values[i] = value
		return false
	}
	name := string(key)
	m.bytes += int64(len(key)) + perMember
	m.keys, m.values = append(m.keys, name), append(m.values, value)
	switch n := len(m.keys); {
	case m.index != nil:
		m.index[name] = int32(n - 1)
	case n > indexFrom:
		m.index = make(map[string]int32, 2*n)
		for i, k := range m.keys {
			m.index[k] = int32(i)
		}
	}
	return true
}

// cut removes the entry at i. A small dict keeps its order; a large one moves the last entry into
// the gap.
func (m *dict[V]) cut(i int) {
	last := len(m.keys) - 1
	m.bytes -= int64(len(m.keys[i])) + perMember
	if m.index != nil {
		delete(m.index, m.keys[i])
		if i != last {
			m.keys[i], m.values[i] = m.keys[last], m.values[last]
			m.index[m.keys[i]] = int32(i)
		}
	} else {
		copy(m.keys[i:], m.keys[i+1:])
		copy(m.values[i:], m.values[i+1:])
	}
	var zero V
	m.keys[last], m.values[last] = "", zero
	m.keys, m.values = m.keys[:last], m.values[:last]
}

// settle drops the index if the dict has become small.
func (m *dict[V]) settle() {
	if len(m.keys) <= indexFrom {
		m.index = nil
	}
}

func (m *dict[V]) len() int { return len(m.keys) }

// bytesOf returns s as a byte slice without copying. The result must not be modified.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }
