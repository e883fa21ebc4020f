package etcd_test

import (
	"bytes"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
)

func TestRevisionsIncreaseAcrossRestores(t *testing.T) {
	dir := t.TempDir()
	var snapshots [][]byte
	var last int64
	commitAndSave := func() {
		t.Helper()
		kv := start(t, dir)
		defer kv.Close()
		revision, err := kv.Commit(t.Context(), nil, []store.Op{{Key: "a", Value: []byte("1")}})
		if err != nil || revision <= last {
			t.Fatalf("restore %d: revision %d follows %d, error %v", len(snapshots), revision, last, err)
		}
		var saved bytes.Buffer
		if err := kv.Snapshot(t.Context(), &saved); err != nil {
			t.Fatal(err)
		}
		last, snapshots = revision, append(snapshots, saved.Bytes())
	}
	restore := func(snapshot []byte) error {
		return etcd.Restore(dir, "a", "http://127.0.0.1:2380", bytes.NewReader(snapshot))
	}
	commitAndSave()
	for _, i := range []int{0, 1, 1, 0} { // snapshot 1 is taken after a restore
		if err := restore(snapshots[i]); err != nil {
			t.Fatal(err)
		}
		commitAndSave()
	}
	damaged := bytes.Clone(snapshots[0])
	clear(damaged[len(damaged)/4:])
	for _, snapshot := range [][]byte{nil, damaged} {
		if restore(snapshot) == nil {
			t.Errorf("restored a damaged snapshot of %d bytes", len(snapshot))
		}
	}
}
