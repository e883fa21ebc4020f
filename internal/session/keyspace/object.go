package keyspace

import "unsafe"

// objects holds the values that are not strings, by number. The records hold the numbers, so that they stay free of
// pointers.
type objects struct {
	all   []object
	idle  []int
	bytes int64 // of all objects, about
}

// object is a value that is not a string.
type object interface {
	kind() kind
	len() int
	weight() int64          // bytes, about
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

// dict is a map from strings that keeps an order: what hashes, sets and sorted sets have in common. Small ones are a list
// that is searched, large ones have an index. Between commands a small one has none, whatever it was before (see settle): the order that
// members are removed in depends on it, and must be that of a replica that has read the members from a snapshot.
type dict[V any] struct {
	keys   []string
	values []V
	index  map[string]int32
	bytes  int64 // of the keys, and about what holding them takes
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

// cut removes the i-th. A small dict keeps its order, a large one fills the gap with the last.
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

// settle takes the index from one that has become small.
func (m *dict[V]) settle() {
	if len(m.keys) <= indexFrom {
		m.index = nil
	}
}

func (m *dict[V]) len() int { return len(m.keys) }

// bytesOf is s as bytes that must not be changed.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }
