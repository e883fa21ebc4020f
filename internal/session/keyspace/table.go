package keyspace

// slot points to a record. It holds enough of the key's hash to skip most key comparisons.
type slot struct {
	hash uint32
	ref  ref
}

// table is one shard's hash table, with open addressing and linear probing. A record's home slot
// increases with its hash and probing never wraps around. Walking the table therefore follows hash
// order, so a SCAN cursor is just a hash.
type table struct {
	slots []slot
	homes uint32 // number of home slots; overflow slots follow
	n     int    // records
	next  int64  // no record expires before it
}

const (
	spare   = 24 // slots after the last home
	never   = int64(1<<63 - 1)
	initial = 8
)

func (t *table) home(hash uint32) uint32 { return uint32(uint64(hash) * uint64(t.homes) >> 32) }

// boundary is the smallest hash whose home is i.
func (t *table) boundary(i uint32) uint64 {
	return (uint64(i)<<32 + uint64(t.homes) - 1) / uint64(t.homes)
}

// insert adds a new record, growing the table if needed.
func (t *table) insert(hash uint32, at ref) {
	for t.n >= int(t.homes)*7/8 || !t.place(slot{hash, at}) {
		t.grow()
	}
	t.n++
}

func (t *table) place(s slot) bool {
	for i := t.home(s.hash); int(i) < len(t.slots); i++ {
		if t.slots[i].ref == 0 {
			t.slots[i] = s
			return true
		}
	}
	return false
}

func (t *table) grow() {
	old := t.slots
	for homes := max(t.homes*2, initial); ; homes *= 2 {
		t.homes, t.slots = homes, make([]slot, homes+spare)
		if t.placeAll(old) {
			return
		}
	}
}

func (t *table) placeAll(slots []slot) bool {
	for _, s := range slots {
		if s.ref != 0 && !t.place(s) {
			return false
		}
	}
	return true
}

// remove empties slot i and shifts displaced records back.
func (t *table) remove(i uint32) {
	t.n--
	for j := i + 1; int(j) < len(t.slots) && t.slots[j].ref != 0; j++ {
		if t.home(t.slots[j].hash) <= i {
			t.slots[i] = t.slots[j]
			i = j
		}
	}
	t.slots[i] = slot{}
	if t.n == 0 {
		t.slots, t.homes, t.next = nil, 0, never
	}
}
