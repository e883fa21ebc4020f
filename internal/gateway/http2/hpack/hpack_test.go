package hpack

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	oracle "golang.org/x/net/http2/hpack"
)

// decodeAll returns the fields of block, one per line.
func decodeAll(d *Decoder, block []byte) (string, error) {
	var b strings.Builder
	err := d.Decode(block, &Scratch{}, func(name, value []byte) { fmt.Fprintf(&b, "%q: %q\n", name, value) })
	return b.String(), err
}

func oracleDecoder() (*oracle.Decoder, *strings.Builder) {
	var b strings.Builder
	return oracle.NewDecoder(DefaultTableSize, func(f oracle.HeaderField) { fmt.Fprintf(&b, "%q: %q\n", f.Name, f.Value) }), &b
}

func TestStaticTableMatchesOracle(t *testing.T) {
	var d Decoder
	d.Reset(DefaultTableSize)
	for i := 1; i <= statics; i++ {
		od, want := oracleDecoder()
		if _, err := od.Write([]byte{0x80 | byte(i)}); err != nil {
			t.Fatal(err)
		}
		if got, err := decodeAll(&d, []byte{0x80 | byte(i)}); err != nil || got != want.String() {
			t.Errorf("%d: %q, %v; want %q", i, got, err, want)
		}
	}
}

func TestHuffmanMatchesOracle(t *testing.T) {
	for a := range 256 {
		for _, s := range [][]byte{{byte(a)}, {byte(a), byte(a * 7)}, bytes.Repeat([]byte{byte(a), 'e'}, 9)} {
			want := oracle.AppendHuffmanString(nil, string(s))
			got := appendEncoded(nil, s)
			if !bytes.Equal(got, want) || encodedLen(s) != len(want) {
				t.Fatalf("%q is %x (%d bytes), want %x", s, got, encodedLen(s), want)
			}
			if back, err := appendDecoded(nil, got, 100); err != nil || !bytes.Equal(back, s) {
				t.Fatalf("%q comes back as %q, %v", s, back, err)
			}
		}
	}
}

// TestFieldsSurvive round-trips header lists through each encoder and decoder, keeping their state
// between lists.
func TestFieldsSurvive(t *testing.T) {
	var e Encoder
	var d Decoder
	e.Reset()
	d.Reset(DefaultTableSize)
	od, got := oracleDecoder()
	var buf bytes.Buffer
	oe := oracle.NewEncoder(&buf)
	var od2 Decoder
	od2.Reset(DefaultTableSize)
	for round := range 300 {
		if round == 100 || round == 200 {
			e.Resize(uint32(round - 100))
			e.Resize(uint32(round * 3))
		}
		fields := [][2]string{
			{"server", "nginx"},
			{"content-type", "text/html"},
			{"x-round", fmt.Sprint(round / 3)},
			{"etag", fmt.Sprint(round)},
			{"set-cookie", "a=b"},
			{"x-long", strings.Repeat("ab\xff", round)},
		}
		block, want := e.Status(e.Begin(nil), 200+round%5), fmt.Sprintf("%q: %q\n", ":status", fmt.Sprint(200+round%5))
		buf.Reset()
		for _, f := range fields {
			block = e.Append(block, []byte(f[0]), []byte(f[1]))
			want += fmt.Sprintf("%q: %q\n", f[0], f[1])
			if err := oe.WriteField(oracle.HeaderField{Name: f[0], Value: f[1]}); err != nil {
				t.Fatal(err)
			}
		}
		got.Reset()
		_, err := od.Write(block)
		if cerr := od.Close(); err != nil || cerr != nil || got.String() != want {
			t.Fatalf("round %d, the oracle reads %s, %v, %v; want %s", round, got, err, cerr, want)
		}
		if have, err := decodeAll(&d, block); err != nil || have != want {
			t.Fatalf("round %d: read %s, %v; want %s", round, have, err, want)
		}
		if !e.Equal(&d) {
			t.Fatalf("round %d: the tables differ", round)
		}
		_, rest, _ := strings.Cut(want, "\n")
		if have, err := decodeAll(&od2, buf.Bytes()); err != nil || have != rest {
			t.Fatalf("round %d: read of the oracle %s, %v; want %s", round, have, err, rest)
		}
	}
}

func TestMalformedBlocks(t *testing.T) {
	for name, block := range map[string]string{
		"index 0":                  "\x80",
		"index of no table":        "\xc0",
		"truncated integer":        "\xff\x80",
		"integer too large":        "\xff\xff\xff\xff\xff\x7f",
		"truncated string":         "\x00\x05abc",
		"no value":                 "\x00\x01a",
		"padding of zeros":         "\x00\x01a\x81\x18",
		"padding of 8 bits":        "\x00\x01a\x82\x1f\xff",
		"end of string":            "\x00\x01a\x84\xff\xff\xff\xff",
		"update after a field":     "\x82\x20",
		"update beyond what is ok": "\x3f\xe2\x1f",
	} {
		var d Decoder
		d.Reset(DefaultTableSize)
		if got, err := decodeAll(&d, []byte(block)); err == nil {
			t.Errorf("%s: read %s", name, got)
		}
	}
}

// TestTablesStayBounded sends fields that are new each time: memory must not grow with their number.
func TestTablesStayBounded(t *testing.T) {
	var e Encoder
	var d Decoder
	e.Reset()
	d.Reset(DefaultTableSize)
	var block []byte
	for i := range 10_000 {
		block = e.Append(e.Begin(block[:0]), []byte("x"), []byte(fmt.Sprint(i, strings.Repeat("y", i%300))))
		if _, err := decodeAll(&d, block); err != nil {
			t.Fatal(err)
		}
	}
	for _, tb := range []*table{&e.table, &d.table} {
		if cap(tb.text) > 4*DefaultTableSize || cap(tb.entries) > 4*DefaultTableSize/fieldOverhead {
			t.Errorf("%d bytes and %d entries for a table of %d bytes", cap(tb.text), cap(tb.entries), DefaultTableSize)
		}
	}
}

func TestSteadyStateDoesNotAllocate(t *testing.T) {
	var e Encoder
	var d Decoder
	var s Scratch
	e.Reset()
	d.Reset(DefaultTableSize)
	block := make([]byte, 0, 1<<10)
	n := 0
	emit := func(name, value []byte) { n += len(name) + len(value) }
	date, length, value := []byte("date"), []byte("content-length"), make([]byte, 0, 20)
	got := testing.AllocsPerRun(1000, func() {
		value = strconv.AppendInt(value[:0], int64(n%1000), 10)
		block = e.Status(e.Begin(block[:0]), 200)
		block = e.Append(block, date, value)
		block = e.Append(block, length, value)
		if err := d.Decode(block, &s, emit); err != nil {
			t.Fatal(err)
		}
	})
	if got > 0.1 {
		t.Errorf("%v allocations per block", got)
	}
}

// FuzzDecode compares the decoder with the oracle over two blocks of one connection.
func FuzzDecode(f *testing.F) {
	f.Add([]byte("\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"), []byte("\x82\x86\x84\xbe\x58\x08no-cache"))
	f.Add([]byte("\x3f\xe1\x1f\x40\x01a\x01b"), []byte("\x20\xbe"))
	f.Add([]byte("\x00\x01a\x84\xff\xff\xff\xff"), []byte("\x7f\x00\x01a"))
	f.Fuzz(func(t *testing.T, one, two []byte) {
		var d Decoder
		d.Reset(DefaultTableSize)
		od, want := oracleDecoder()
		for _, block := range [][]byte{one, two} {
			want.Reset()
			got, err := decodeAll(&d, block)
			_, oerr := od.Write(block)
			if cerr := od.Close(); oerr == nil {
				oerr = cerr
			}
			if errors.Is(err, errUpdateLate) {
				return // the oracle accepts it while its table is empty
			}
			if err == nil && oerr != nil && strings.Contains(oerr.Error(), "size update MUST") {
				return // it accepts one update per block; RFC 7541 §4.2 allows two
			}
			if (err == nil) != (oerr == nil) {
				t.Fatalf("%x: %v; the oracle says %v", block, err, oerr)
			}
			if err != nil {
				return
			}
			if got != want.String() {
				t.Fatalf("%x: read %s, the oracle %s", block, got, want)
			}
		}
	})
}
