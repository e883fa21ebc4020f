package etcd_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// A log damaged in the middle is never truncated: the member refuses to start and names the file. A
// torn tail is truncated.
func TestDamagedLogIsNotTruncated(t *testing.T) {
	dir := t.TempDir()
	kv := start(t, dir)
	for i := range 50 {
		op := store.Op{Key: fmt.Sprintf("k%02d", i), Value: bytes.Repeat([]byte(fmt.Sprintf("<%02d>", i)), 64)}
		if _, err := kv.Commit(t.Context(), nil, []store.Op{op}); err != nil {
			t.Fatal(err)
		}
	}
	if err := kv.Close(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(dir, "etcd/member/wal/*.wal"))
	if err != nil || len(files) != 1 {
		t.Fatalf("the log is %q, %v", files, err)
	}
	whole, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	middle := bytes.Index(whole, []byte("<25>"))
	head := 0 // of the record that holds it
	for _, size := etcd.Record(whole); head+size <= middle; _, size = etcd.Record(whole[head:]) {
		head += size
	}
	end := len(bytes.TrimRight(whole, "\x00"))
	for name, c := range map[string]struct {
		damage  func(log []byte)
		refused bool
	}{
		"a changed byte":          {func(log []byte) { log[middle] ^= 1 }, true},
		"a wrong length":          {func(log []byte) { binary.LittleEndian.PutUint32(log[head:], 1<<30) }, true},
		"zeros in the middle":     {func(log []byte) { clear(log[head : middle+64]) }, true},
		"noise in the middle":     {func(log []byte) { copy(log[head:], bytes.Repeat([]byte{0xff}, 700)) }, true},
		"a torn end":              {func(log []byte) { clear(log[(end-1)&^511:]) }, false},
		"a torn write at the end": {func(log []byte) { binary.LittleEndian.PutUint64(log[(end+7)&^7:], 4096) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			log := bytes.Clone(whole)
			c.damage(log)
			if err := os.WriteFile(files[0], log, 0o600); err != nil {
				t.Fatal(err)
			}
			kv, err := etcd.Start(t.Context(), etcd.Config{Dir: dir})
			if !c.refused {
				if err != nil {
					t.Fatal(err)
				}
				kv.Close()
				return
			}
			if err == nil {
				kv.Close()
				t.Fatal("it starts")
			}
			if !errors.Is(err, holdfast.ErrUnavailable) || !strings.Contains(err.Error(), files[0]+" is damaged at byte ") {
				t.Errorf("it says %v", err)
			}
			if now, err := os.ReadFile(files[0]); err != nil || !bytes.Equal(now, log) {
				t.Errorf("the log has been changed, %v", err)
			}
		})
	}
}
