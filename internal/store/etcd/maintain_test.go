package etcd_test

import (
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

func putBytes(t *testing.T, kv store.KV, key string, size int) error {
	_, err := kv.Commit(t.Context(), nil, []store.Op{{Key: key, Value: make([]byte, size)}})
	return err
}

func TestAFullDatabaseRecovers(t *testing.T) {
	kv, err := etcd.Start(t.Context(), etcd.WithQuota(etcd.Config{Dir: t.TempDir()}, 8<<20))
	if err != nil {
		t.Fatal(err)
	}
	defer kv.Close()
	var deletes []store.Op
	grow := func() error {
		key := fmt.Sprint("k", len(deletes))
		deletes = append(deletes, store.Op{Key: key})
		defer kv.Flush()
		return putBytes(t, kv, key, 200<<10)
	}
	for i := range 32 {
		// Free pages can take the file to the quota early. Writes then fail until it is defragmented.
		key := fmt.Sprint("k", i)
		deletes = append(deletes, store.Op{Key: key})
		eventually(t, "fill", func() error { return putBytes(t, kv, key, 200<<10) })
		kv.Flush()
	}
	if err := putBytes(t, kv, "large", 300<<10); err == nil || !strings.Contains(err.Error(), "nearly full") {
		t.Errorf("a large commit near the quota: %v", err)
	}
	for err == nil {
		err = grow()
	}
	eventually(t, "the alarm", func() error {
		if err := grow(); err == nil || kv.Alarms() == 0 {
			return errors.New("not raised")
		}
		return nil
	})
	eventually(t, "delete", func() error { _, err := kv.Commit(t.Context(), nil, deletes); return err })
	eventually(t, "write again", func() error { return putBytes(t, kv, "large", 1<<20) })
}

func TestFewLargeRevisionsAreCompacted(t *testing.T) {
	kv := start(t, t.TempDir())
	defer kv.Close()
	for range 7 {
		if err := putBytes(t, kv, "config", 5<<20); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "history is dropped", func() error {
		if inUse := kv.Flush(); inUse > 16<<20 {
			return fmt.Errorf("%d bytes in use", inUse)
		}
		return nil
	})
}

func TestALeaderWithAFullDiskStepsDownAndRestarts(t *testing.T) {
	a, b := newPeerPort(t, "a"), newPeerPort(t, "b")
	a.dir = smallDisk(t, 96)
	a.start(t, nil)
	eventually(t, "add b", func() error { return a.engine.AddLearner(t.Context(), b.name, b.url) })
	b.start(t, map[string]string{"a": a.url, "b": b.url})
	eventually(t, "promote b", func() error { return a.engine.Promote(t.Context(), b.engine.Self()) })
	a.put(t, "k0")
	filler := fill(t, a.dir)
	a.put(t, "k1") // a leader with a full disk refuses this, so a must step down
	if err := putBytes(t, a.engine, "large", 1<<20); !errors.Is(err, holdfast.ErrUnavailable) {
		t.Errorf("a large commit on a full disk: %v", err)
	}
	if err := a.engine.Close(); err != nil {
		t.Fatal(err)
	}
	fill(t, a.dir) // what Close has freed
	a.start(t, nil)
	a.put(t, "k2")
	if spare, err := os.Stat(filepath.Join(a.dir, "etcd", "member", "wal", "0.tmp")); err != nil || spare.Size() != 8<<20 {
		t.Errorf("etcd has no space for its next WAL segment: %v", err)
	}
	if err := os.Remove(filler); err != nil || b.count(t) != 3 {
		t.Errorf("%d keys, %v", b.count(t), err)
	}
}
