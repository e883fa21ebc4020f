package hpack

// Decoder decodes the header blocks of one connection. Its zero value is not ready: use Reset.
type Decoder struct {
	table   table
	allowed int // maximum table size that the encoder may set
}

// Scratch holds decoding buffers. Decoders that do not run concurrently can share one.
type Scratch struct{ name, value []byte }

// Reset makes d the decoder of a new connection whose dynamic table may have up to size bytes.
func (d *Decoder) Reset(size int) {
	d.allowed = size
	d.table = table{limit: min(size, DefaultTableSize)}
}

// stringLimit is the length at which decoded names and values are truncated. A caller with a
// smaller total limit still sees that its limit was exceeded.
const stringLimit = 64 << 10

// Decode calls emit with each field of block, which must be complete. The arguments are valid only
// until emit returns. An error is fatal to the connection.
func (d *Decoder) Decode(block []byte, s *Scratch, emit func(name, value []byte)) error {
	first := true
	for len(block) > 0 {
		b := block[0]
		var err error
		switch {
		case b&0x80 != 0:
			block, err = d.indexed(block, emit)
		case b&0xc0 == 0x40:
			block, err = d.literal(block, 6, true, s, emit)
		case b&0xe0 == 0x20:
			if !first {
				return errUpdateLate
			}
			if block, err = d.update(block); err != nil {
				return err
			}
			continue
		default:
			block, err = d.literal(block, 4, false, s, emit)
		}
		if err != nil {
			return err
		}
		first = false
	}
	return nil
}

func (d *Decoder) update(p []byte) ([]byte, error) {
	n, rest, err := readInt(p, 5)
	if err != nil {
		return nil, err
	}
	if int(n) > d.allowed {
		return nil, errTableSize
	}
	d.table.resize(int(n))
	return rest, nil
}

// lookup returns the field with an index over both tables.
func (d *Decoder) lookup(i uint32) (name, value []byte, err error) {
	switch {
	case i == 0:
		return nil, nil, errIndex
	case i <= uint32(statics):
		f := &staticBytes[i]
		return f.name, f.value, nil
	case i-uint32(statics) <= uint32(d.table.len()):
		e := d.table.at(int(i) - statics)
		return d.table.name(e), d.table.value(e), nil
	}
	return nil, nil, errIndex
}

func (d *Decoder) indexed(p []byte, emit func(name, value []byte)) ([]byte, error) {
	i, rest, err := readInt(p, 7)
	if err != nil {
		return nil, err
	}
	name, value, err := d.lookup(i)
	if err != nil {
		return nil, err
	}
	emit(name, value)
	return rest, nil
}

func (d *Decoder) literal(p []byte, prefix uint, index bool, s *Scratch, emit func(name, value []byte)) ([]byte, error) {
	i, p, err := readInt(p, prefix)
	if err != nil {
		return nil, err
	}
	var name []byte
	if i != 0 {
		if name, _, err = d.lookup(i); err != nil {
			return nil, err
		}
		if index { // adding to the table moves its text
			s.name = append(s.name[:0], name...)
			name = s.name
		}
	} else if name, p, err = readString(p, &s.name); err != nil {
		return nil, err
	}
	value, p, err := readString(p, &s.value)
	if err != nil {
		return nil, err
	}
	emit(name, value)
	if index {
		d.table.add(name, value, 0)
	}
	return p, nil
}

// readString reads a string literal (RFC 7541 §5.2). A Huffman-encoded string is decoded into into.
func readString(p []byte, into *[]byte) (s, rest []byte, err error) {
	if len(p) == 0 {
		return nil, nil, errTruncated
	}
	encoded := p[0]&0x80 != 0
	n, p, err := readInt(p, 7)
	if err != nil {
		return nil, nil, err
	}
	if int(n) > len(p) {
		return nil, nil, errTruncated
	}
	s, rest = p[:n], p[n:]
	if encoded {
		*into, err = appendDecoded((*into)[:0], s, stringLimit)
		s = *into
	}
	return s, rest, err
}
