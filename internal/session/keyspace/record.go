package keyspace

import (
	"encoding/binary"
	"math/bits"
)

// A record is a key and its value in one slab slot. Its layout by byte offset is:
//
//	0   expiry in Unix ms; 0 for none
//	8   version of the last change
//	12  string length, or object index
//	16  key length
//	18  kind
//	19  size class of the slot
//	20  key, then the string
type record []byte

const recordHead = 20

// Kind of a value.
type kind uint8

const (
	none kind = iota
	stringKind
	hashKind
	listKind
	setKind
	zsetKind
	streamKind
)

// kindNames are the names that TYPE returns.
var kindNames = [...]string{"none", "string", "hash", "list", "set", "zset", "stream"}

func le32(p []byte) uint32     { return binary.LittleEndian.Uint32(p) }
func put32(p []byte, n uint32) { binary.LittleEndian.PutUint32(p, n) }

func (r record) expiry() int64      { return int64(binary.LittleEndian.Uint64(r)) }
func (r record) setExpiry(ms int64) { binary.LittleEndian.PutUint64(r, uint64(ms)) }
func (r record) version() uint32    { return le32(r[8:]) }
func (r record) size() int          { return int(le32(r[12:])) }
func (r record) keyLen() int        { return int(binary.LittleEndian.Uint16(r[16:])) }
func (r record) kind() kind         { return kind(r[18]) }
func (r record) class() uint8       { return r[19] }
func (r record) key() []byte        { return r[recordHead : recordHead+r.keyLen()] }

// str is the string that r holds.
func (r record) str() []byte {
	at := recordHead + r.keyLen()
	return r[at : at+r.size() : at+r.size()]
}

// hash64 is the hash of a key under a seed: multiply and fold, eight bytes at a time. It is the same on every machine.
func hash64(key []byte, seed uint64) uint64 {
	const m0, m1 = 0xa0761d6478bd642f, 0xe7037ed1a0b428db
	h := seed ^ m0
	n := len(key)
	for len(key) > 16 {
		h = fold(binary.LittleEndian.Uint64(key)^m1, binary.LittleEndian.Uint64(key[8:])^h)
		key = key[16:]
	}
	var a, b uint64
	switch {
	case len(key) >= 8:
		a = binary.LittleEndian.Uint64(key)
		b = binary.LittleEndian.Uint64(key[len(key)-8:])
	case len(key) >= 4:
		a = uint64(binary.LittleEndian.Uint32(key))
		b = uint64(binary.LittleEndian.Uint32(key[len(key)-4:]))
	case len(key) > 0:
		a = uint64(key[0])<<16 | uint64(key[len(key)/2])<<8 | uint64(key[len(key)-1])
	}
	return fold(m1^uint64(n), fold(a^m1, b^h))
}

func fold(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a, b)
	return hi ^ lo
}
