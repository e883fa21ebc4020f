package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

const small = 4 << 10

func open(t *testing.T, dir string) (*Log, [][]byte) {
	t.Helper()
	l, all, err := tryOpen(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l, all
}

func tryOpen(dir string) (*Log, [][]byte, error) {
	var all [][]byte
	l, err := Open(Files{}, dir, small, func(r []byte) (uint64, error) {
		all = append(all, bytes.Clone(r))
		return binary.LittleEndian.Uint64(r), nil
	})
	return l, all, err
}

func record(i int) []byte {
	return append(binary.LittleEndian.AppendUint64(nil, uint64(i)), bytes.Repeat([]byte{byte(i)}, i%300)...)
}

func fill(t *testing.T, l *Log, from, to int) {
	t.Helper()
	for i := from; i < to; i++ {
		r := record(i)
		l.Append(uint64(i), r[:3], r[3:])
		if i%3 == 0 || i == to-1 {
			if err := l.Sync(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func check(t *testing.T, all [][]byte, from, to int) {
	t.Helper()
	if len(all) != to-from {
		t.Fatalf("%d records, want %d", len(all), to-from)
	}
	for i, r := range all {
		if !bytes.Equal(r, record(from+i)) {
			t.Fatalf("record %d is %q", from+i, r)
		}
	}
}

func TestReopenReturnsRecords(t *testing.T) {
	dir := t.TempDir()
	l, all := open(t, dir)
	check(t, all, 0, 0)
	fill(t, l, 0, 200)
	if len(l.segments) < 5 {
		t.Fatalf("%d segments", len(l.segments))
	}
	l.Append(1000, record(1000)) // never synced
	l, all = open(t, dir)
	check(t, all, 0, 200)
	fill(t, l, 200, 300)
	if err := l.Drop(250); err != nil {
		t.Fatal(err)
	}
	_, all = open(t, dir)
	first := int(binary.LittleEndian.Uint64(all[0]))
	if first == 0 || first > 251 {
		t.Errorf("the first record is %d", first)
	}
	check(t, all, first, 300)
}

// A write torn at any byte loses no synced record, and the log stays usable.
func TestTornTails(t *testing.T) {
	dir := t.TempDir()
	l, _ := open(t, dir)
	fill(t, l, 0, 9)
	path, synced := l.path(1), l.at
	l.Append(9, record(9))
	l.Append(10, record(10))
	tail := bytes.Clone(l.buf)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(1, 2))
	for cut := 0; cut < len(tail); cut += 1 + random.IntN(5) {
		torn := bytes.Clone(whole)
		copy(torn[synced:], tail[:cut])
		if cut%2 == 0 { // the disk may have written the end but not the start
			copy(torn[synced:], make([]byte, cut))
			copy(torn[synced+int64(cut):], tail[cut:])
		}
		sub := t.TempDir()
		if err := os.WriteFile(filepath.Join(sub, filepath.Base(path)), torn, 0o600); err != nil {
			t.Fatal(err)
		}
		l, all := open(t, sub)
		if len(all) < 9 {
			t.Fatalf("cut at %d: %d records", cut, len(all))
		}
		fill(t, l, len(all), 12)
		_, all = open(t, sub)
		check(t, all, 0, 12)
	}
}

// A flipped bit in synced data is never mistaken for a torn tail.
func TestCorruptionIsRefused(t *testing.T) {
	dir := t.TempDir()
	l, _ := open(t, dir)
	fill(t, l, 0, 200)
	names, _ := filepath.Glob(filepath.Join(dir, "*"+suffix))
	random := rand.New(rand.NewPCG(3, 4))
	for range 60 {
		name := names[random.IntN(len(names))]
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		end := int64(len(data))
		if name == names[len(names)-1] {
			end = l.at - padded(300) // no later record proves that the last one was synced
		}
		at := random.Int64N(max(end, 1))
		damaged := bytes.Clone(data)
		damaged[at] ^= 1 << random.IntN(8)
		if err := os.WriteFile(name, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, all, err := tryOpen(dir); err == nil {
			check(t, all, 0, 200) // the byte is unused
		} else if !errors.Is(err, ErrCorrupt) {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Remove(names[1]); err != nil {
		t.Fatal(err)
	}
	if _, _, err := tryOpen(dir); !errors.Is(err, ErrCorrupt) {
		t.Errorf("with a segment missing: %v", err)
	}
}

// A process that is killed while writing loses no synced record.
func TestKilledWriters(t *testing.T) {
	if dir := os.Getenv("WAL_WRITER"); dir != "" {
		write(t, dir)
		return
	}
	dir := t.TempDir()
	for round := range 5 {
		cmd := exec.Command(os.Args[0], "-test.run", "TestKilledWriters$")
		cmd.Env = append(os.Environ(), "WAL_WRITER="+dir)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		synced := -1
		for synced < 100*(round+1) {
			var n int
			if _, err := fmt.Fscanf(out, "synced %d\n", &n); err != nil {
				t.Fatal(err)
			}
			synced = n
		}
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		l, all, err := tryOpen(dir)
		if err != nil {
			t.Fatal(err)
		}
		if len(all) <= synced {
			t.Fatalf("round %d: %d records, %d was synced", round, len(all), synced)
		}
		check(t, all, 0, len(all))
		l.Close()
	}
}

func write(t *testing.T, dir string) {
	l, all, err := tryOpen(dir)
	if err != nil {
		t.Fatal(err)
	}
	for i := len(all); ; i++ {
		l.Append(uint64(i), record(i))
		if err := l.Sync(); err != nil {
			t.Fatal(err)
		}
		fmt.Printf("synced %d\n", i)
	}
}

func FuzzOpen(f *testing.F) {
	f.Add([]byte("not a segment"))
	f.Fuzz(func(t *testing.T, data []byte) {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "0000000000000001.wal"), data, 0o600); err != nil {
			t.Fatal(err)
		}
		l, err := Open(Files{}, dir, small, func([]byte) (uint64, error) { return 0, nil })
		if err == nil {
			l.Close()
		}
	})
}

// A record that ends in zeros, like the unused rest of its segment, is read correctly.
func TestRecordsOfZeros(t *testing.T) {
	dir := t.TempDir()
	want := [][]byte{bytes.Repeat([]byte{255}, zeroBlock-100), make([]byte, 3*zeroBlock), make([]byte, 1)}
	for n := range len(want) + 1 {
		var got [][]byte
		l, err := Open(Files{}, dir, 0, func(r []byte) (uint64, error) {
			got = append(got, bytes.Clone(r))
			return 0, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if !slices.EqualFunc(got, want[:n], bytes.Equal) {
			t.Fatalf("%d records, want %d", len(got), n)
		}
		if n < len(want) {
			l.Append(0, want[n])
			err = l.Sync()
		}
		if err := errors.Join(err, l.Close()); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.OpenFile(filepath.Join(dir, fmt.Sprintf("%016x%s", 1, suffix)), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte{2}, 50); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Files{}, dir, 0, func([]byte) (uint64, error) { return 0, nil }); !errors.Is(err, ErrCorrupt) {
		t.Errorf("damaged before a record of zeros: %v", err)
	}
}
