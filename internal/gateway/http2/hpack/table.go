package hpack

import "bytes"

// fieldOverhead is the size of a table entry excluding its name and value (RFC 7541 §4.1).
const fieldOverhead = 32

// entry is a field in a table's text.
type entry struct {
	at, name, value uint32 // where its name starts, and the lengths of both
	hash            uint32 // of both; the encoder's
}

func (e *entry) size() int { return int(e.name+e.value) + fieldOverhead }

// table is a dynamic table. Entries are stored oldest first. The entries and their text are
// compacted when they run out of capacity, so neither grows beyond twice the table's limit.
type table struct {
	text    []byte
	entries []entry
	gone    int // evicted entries at the front of entries
	size    int
	limit   int
}

func (t *table) len() int { return len(t.entries) - t.gone }

// at returns the entry with an index from 1, the newest.
func (t *table) at(i int) *entry { return &t.entries[len(t.entries)-i] }

func (t *table) name(e *entry) []byte  { return t.text[e.at : e.at+e.name] }
func (t *table) value(e *entry) []byte { return t.text[e.at+e.name : e.at+e.name+e.value] }

// resize sets the table's size limit.
func (t *table) resize(limit int) {
	t.limit = limit
	t.evict(0)
}

// evict removes the oldest entries until there is room for one of size more.
func (t *table) evict(size int) {
	for t.len() > 0 && t.size+size > t.limit {
		t.size -= t.entries[t.gone].size()
		t.gone++
	}
	if t.len() == 0 {
		t.entries, t.text, t.gone = t.entries[:0], t.text[:0], 0
	}
}

// add adds a field, which must not alias the table's text. A field larger than the table empties
// it.
func (t *table) add(name, value []byte, hash uint32) {
	e := entry{name: uint32(len(name)), value: uint32(len(value)), hash: hash}
	t.evict(e.size())
	if e.size() > t.limit {
		return
	}
	if t.gone > 0 && (len(t.text)+len(name)+len(value) > cap(t.text) || len(t.entries) == cap(t.entries)) {
		t.compact()
	}
	e.at = uint32(len(t.text))
	t.text = append(append(t.text, name...), value...)
	t.entries = append(t.entries, e)
	t.size += e.size()
}

// compact moves what is left to the front.
func (t *table) compact() {
	from := t.entries[t.gone].at
	t.text = t.text[:copy(t.text, t.text[from:])]
	t.entries = t.entries[:copy(t.entries, t.entries[t.gone:])]
	for i := range t.entries {
		t.entries[i].at -= from
	}
	t.gone = 0
}

// find returns the index of a field, counted from 1; 0 when the table does not have it.
func (t *table) find(name, value []byte, hash uint32) int {
	for i := len(t.entries) - 1; i >= t.gone; i-- {
		e := &t.entries[i]
		if e.hash == hash && bytes.Equal(t.name(e), name) && bytes.Equal(t.value(e), value) {
			return len(t.entries) - i
		}
	}
	return 0
}
