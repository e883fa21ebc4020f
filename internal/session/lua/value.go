package lua

import (
	"math"
	"slices"
	"strconv"
	"strings"
)

func typeOf(v Value) string {
	switch v.(type) {
	case nil:
		return "nil"
	case bool:
		return "boolean"
	case float64:
		return "number"
	case string:
		return "string"
	case *Table:
		return "table"
	case null:
		return "userdata"
	}
	return "function"
}

func truth(v Value) bool { return v != nil && v != false }

// stringOf converts a string or number to a string.
func stringOf(v Value) (string, bool) {
	switch v := v.(type) {
	case string:
		return v, true
	case float64:
		return formatNumber(v), true
	}
	return "", false
}

// formatNumber writes a number as C's %.14g does.
func formatNumber(n float64) string {
	switch {
	case n == math.Trunc(n) && math.Abs(n) < 1e14:
		if n == 0 && math.Signbit(n) {
			return "-0"
		}
		return strconv.FormatInt(int64(n), 10)
	case math.IsInf(n, 1):
		return "inf"
	case math.IsInf(n, -1):
		return "-inf"
	case math.IsNaN(n):
		return "nan" // C prints the sign, which differs between machines
	}
	return strconv.FormatFloat(n, 'g', 14, 64)
}

// numberOf converts a number or numeric string to a number.
func (r *Run) numberOf(v Value) (float64, bool) {
	switch v := v.(type) {
	case float64:
		return v, true
	case string:
		return r.parseNumber(v)
	}
	return 0, false
}

// digitsPerStep is the number of bytes that one step parses as a number.
const digitsPerStep = 8

// parseNumber is parseNumber with a cost for the length, and for the numbers that may need long arithmetic.
func (r *Run) parseNumber(text string) (float64, bool) {
	r.use(len(text) / digitsPerStep)
	n, ok := parseNumber(text)
	if len(text) > 20 && ok || math.Abs(n) > 1e30 || n != 0 && math.Abs(n) < 1e-30 || n == 0 && ok && len(text) > 5 {
		r.use(300)
	}
	return n, ok
}

// parseNumber reads a decimal number, or a hexadecimal integer.
func parseNumber(text string) (float64, bool) {
	text = strings.Trim(text, " \t\n\v\f\r")
	digits := strings.TrimLeft(text, "+-")
	if hex, ok := strings.CutPrefix(strings.ToLower(digits), "0x"); ok && len(text)-len(digits) <= 1 {
		n, err := strconv.ParseUint(hex, 16, 64)
		if text[0] == '-' {
			return -float64(n), err == nil
		}
		return float64(n), err == nil
	}
	if text == "" || strings.Trim(text, "0123456789.eE+-") != "" {
		return 0, false // ParseFloat accepts more than Lua does
	}
	n, err := strconv.ParseFloat(text, 64)
	return n, err == nil || math.IsInf(n, 0)
}

// toInt truncates n. NaN becomes 0 and out-of-range values saturate, so all machines agree.
func toInt(n float64) int {
	switch {
	case math.IsNaN(n):
		return 0
	case n >= math.MaxInt64:
		return math.MaxInt64
	case n <= math.MinInt64:
		return math.MinInt64
	}
	return int(n)
}

// Table is a Lua table. Keys 1, 2, 3 … are stored in a list, and all others in insertion order.
type Table struct {
	list    []Value // the last is not nil
	entries []entry
	places  map[Value]int // indexes into entries; nil for small tables
	removed int           // entries that have no value
	keySize int           // bytes of the string keys in entries
	meta    *Table
	// base is a read-only table that supplies the keys that were never set. See own.
	base *Table
	id   int
}

type entry struct{ key, value Value } // a nil value marks a removed entry

// maxLinear is the number of entries up to which a table is searched linearly.
const maxLinear = 8

// NewTable returns a table with a list.
func NewTable(list ...Value) *Table {
	t := &Table{list: list}
	t.trim()
	return t
}

func (t *Table) trim() {
	for n := len(t.list); n > 0 && t.list[n-1] == nil; n-- {
		t.list = t.list[:n-1]
	}
}

// Len returns the length of the list part.
func (t *Table) Len() int { return len(t.list) }

// index returns a key's 0-based list index, or false if the key is not a positive integer in range.
func index(key Value) (int, bool) {
	n, ok := key.(float64)
	i := int(n)
	return i - 1, ok && n >= 1 && n < 1<<31 && float64(i) == n
}

func (t *Table) find(key Value) int {
	if t.places != nil {
		if i, ok := t.places[key]; ok {
			return i
		}
		return -1
	}
	for i := range t.entries {
		if t.entries[i].key == key {
			return i
		}
	}
	return -1
}

// Get returns the value for key, or nil.
func (t *Table) Get(key Value) Value {
	if i, ok := index(key); ok && i < len(t.list) {
		return t.list[i]
	}
	if i := t.find(key); i >= 0 {
		return t.entries[i].value
	}
	if t.base != nil {
		return t.base.Get(key)
	}
	return nil
}

// Set sets the value for key, which must not be nil or NaN. A nil value deletes the key.
func (t *Table) Set(key, value Value) {
	if i, ok := index(key); ok && i <= len(t.list) {
		t.setListed(i, value)
		return
	}
	if value == nil {
		t.own()
	}
	switch i := t.find(key); {
	case i >= 0:
		t.change(i, value)
	case value != nil:
		t.add(key, value)
	}
}

// change gives the i-th entry another value.
func (t *Table) change(i int, value Value) {
	e := &t.entries[i]
	switch {
	case e.value != nil && value == nil:
		t.removed++
	case e.value == nil && value != nil:
		t.removed--
	}
	e.value = value
}

// setListed sets the list element at the 0-based index i, which may be one past the end.
func (t *Table) setListed(i int, value Value) {
	switch {
	case i < len(t.list):
		t.list[i] = value
		t.trim()
	case value != nil:
		t.list = append(t.list, value)
		for len(t.entries) > t.removed { // move following keys that were set earlier into the list
			at := t.find(float64(len(t.list) + 1))
			if at < 0 || t.entries[at].value == nil {
				break
			}
			t.list = append(t.list, t.entries[at].value)
			t.change(at, nil)
		}
	}
}

// add appends an entry. Removed entries stay until there are many, so that a script can remove keys
// while iterating. They stay longer next to long keys, which a sweep hashes again.
func (t *Table) add(key, value Value) {
	if t.removed > maxLinear+t.keySize>>12 && t.removed > len(t.entries)/2 {
		t.sweep()
	}
	t.entries = append(t.entries, entry{key, value})
	t.keySize += sizeOf(key)
	switch n := len(t.entries); {
	case t.places != nil:
		t.places[key] = n - 1
	case n > maxLinear:
		t.mark()
	}
}

func sizeOf(v Value) int {
	text, _ := v.(string)
	return len(text)
}

func (t *Table) sweep() {
	t.entries = slices.DeleteFunc(t.entries, func(e entry) bool { return e.value == nil })
	t.places, t.removed, t.keySize = nil, 0, 0
	for _, e := range t.entries {
		t.keySize += sizeOf(e.key)
	}
	if len(t.entries) > maxLinear {
		t.mark()
	}
}

func (t *Table) mark() {
	t.places = make(map[Value]int, 2*len(t.entries))
	for i, e := range t.entries {
		t.places[e.key] = i
	}
}

// own copies the entries of t's base into t, before iteration or removal.
func (t *Table) own() {
	base := t.base
	if base == nil {
		return
	}
	t.base = nil
	for _, e := range base.entries {
		if t.find(e.key) < 0 {
			t.add(e.key, e.value)
		}
	}
}

// next returns the entry after key, or the first entry if key is nil. It reports false for an
// unknown key. Skipping removed entries costs steps.
func (t *Table) next(r *Run, key Value) (Value, Value, bool) {
	t.own()
	skipped := 0
	defer func() { r.use(skipped / 16) }()
	from := 0 // of the entries
	if i, ok := index(key); key == nil || ok && i < len(t.list) {
		for i++; i < len(t.list); i++ {
			if t.list[i] != nil {
				return float64(i + 1), t.list[i], true
			}
			skipped++
		}
	} else if from = t.find(key) + 1; from == 0 && !ok { // a missing integer key is assumed to have been removed from the list
		return nil, nil, false
	}
	for _, e := range t.entries[from:] {
		if e.value != nil {
			return e.key, e.value, true
		}
		skipped++
	}
	return nil, nil, true
}
