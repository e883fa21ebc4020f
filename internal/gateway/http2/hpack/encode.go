package hpack

import "bytes"

// Encoder encodes the header blocks of one connection. Its zero value is not ready: use Reset.
type Encoder struct {
	table   table
	resized bool // since the last block
}

// Reset makes e the encoder of a new connection.
func (e *Encoder) Reset() { *e = Encoder{table: table{limit: DefaultTableSize}} }

// Resize sets the table size that the decoder allows, capped at DefaultTableSize.
func (e *Encoder) Resize(size uint32) {
	n := int(min(size, DefaultTableSize))
	if n == e.table.limit {
		return
	}
	e.table.resize(0)
	e.table.resize(n)
	e.resized = true
}

// Begin starts a header block. After a resize it emits two size updates, the first to 0. That
// covers any smaller size in between, and golang.org/x/net requires it for consecutive updates.
func (e *Encoder) Begin(to []byte) []byte {
	if !e.resized {
		return to
	}
	e.resized = false
	return appendInt(append(to, 0x20), 0x20, 5, uint32(e.table.limit))
}

// Status appends :status.
func (e *Encoder) Status(to []byte, status int) []byte {
	for i := 8; i <= 14; i++ {
		if v := static[i].value; status == int(v[0]-'0')*100+int(v[1]-'0')*10+int(v[2]-'0') {
			return append(to, 0x80|byte(i))
		}
	}
	digits := [3]byte{'0' + byte(status/100%10), '0' + byte(status/10%10), '0' + byte(status%10)}
	return append(append(to, 0x08, 3), digits[:]...)
}

// maxIndexedValue is the longest value that is added to the table. Longer ones would evict too
// much.
const maxIndexedValue = 512

// Append appends a field. name must be in lower case. Values that change with each response are not
// indexed, and secrets are marked as never indexed.
func (e *Encoder) Append(to, name, value []byte) []byte {
	i := uint32(staticNames[string(name)])
	switch {
	case secret(i) || len(value) > maxIndexedValue:
		return appendLiteral(to, 0x10, 4, i, name, value)
	case volatile(i) || e.table.limit == 0:
		return appendLiteral(to, 0, 4, i, name, value)
	}
	if i != 0 && len(static[i].value) > 0 && string(value) == static[i].value {
		return appendInt(to, 0x80, 7, i)
	}
	hash := hashOf(name, value)
	if at := e.table.find(name, value, hash); at != 0 {
		return appendInt(to, 0x80, 7, uint32(statics+at))
	}
	to = appendLiteral(to, 0x40, 6, i, name, value)
	e.table.add(name, value, hash)
	return to
}

// secret reports whether static table entry i names a sensitive field, whose value could be guessed
// by probing the table (RFC 7541 §7.1).
func secret(i uint32) bool { return i == 55 || i == 23 || i == 32 }

// volatile reports whether static table entry i names a field whose values rarely repeat.
func volatile(i uint32) bool {
	switch i {
	case 21, 28, 30, 34, 36, 44, 46: // age, content-length, content-range, etag, expires, last-modified, location
		return true
	}
	return false
}

// appendLiteral appends a field that is in no table; i is the index of its name, or 0.
func appendLiteral(to []byte, flags byte, prefix uint, i uint32, name, value []byte) []byte {
	to = appendInt(to, flags, prefix, i)
	if i == 0 {
		to = appendString(to, name, flags == 0x40)
	}
	return appendString(to, value, flags == 0x40)
}

// appendString appends a string literal. If shorten is set, it uses Huffman coding when that is
// shorter. This is worth the time for indexed fields, which are encoded only once.
func appendString(to, s []byte, shorten bool) []byte {
	if shorten {
		if n := encodedLen(s); n < len(s) {
			return appendEncoded(appendInt(to, 0x80, 7, uint32(n)), s)
		}
	}
	return append(appendInt(to, 0, 7, uint32(len(s))), s...)
}

// hashOf returns a quick hash of a field. Fields with equal hashes must still be compared.
func hashOf(name, value []byte) uint32 {
	const prime = 16777619
	h := uint32(2166136261) ^ uint32(len(name))
	for _, p := range [2][]byte{name, value} {
		for len(p) >= 4 {
			h = (h ^ (uint32(p[0]) | uint32(p[1])<<8 | uint32(p[2])<<16 | uint32(p[3])<<24)) * prime
			h ^= h >> 15
			p = p[4:]
		}
		for _, b := range p {
			h = (h ^ uint32(b)) * prime
		}
	}
	return h
}

// Equal reports whether e's and d's tables have the same contents. It is for tests.
func (e *Encoder) Equal(d *Decoder) bool {
	if e.table.len() != d.table.len() || e.table.size != d.table.size {
		return false
	}
	for i := 1; i <= e.table.len(); i++ {
		a, b := e.table.at(i), d.table.at(i)
		if !bytes.Equal(e.table.name(a), d.table.name(b)) || !bytes.Equal(e.table.value(a), d.table.value(b)) {
			return false
		}
	}
	return true
}
