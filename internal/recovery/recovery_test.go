package recovery

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMonitor(t *testing.T) {
	for name, fail := range map[string]func(context.Context) error{
		"reads hang": func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		// etcd ignores the deadline while it waits for its own disk.
		"reads hang past their deadline": func(context.Context) error { time.Sleep(time.Minute); return nil },
		"reads fail":                     func(context.Context) error { return ErrNoQuorum },
	} {
		synctest.Test(t, func(t *testing.T) {
			var m Monitor
			lost := time.Now().Add(10*time.Second + time.Millisecond)
			go m.Run(t.Context(), func(ctx context.Context) error {
				if since := time.Since(lost); since > 0 && since < time.Minute {
					return fail(ctx)
				}
				return nil
			})
			for _, step := range []struct {
				after time.Duration
				stale bool
			}{{0, false}, {2 * time.Second, false}, {4 * time.Second, true}, {65 * time.Second, false}} {
				time.Sleep(time.Until(lost.Add(step.after)))
				if confirmed, stale := m.Stale(); stale != step.stale || stale && confirmed.After(lost) {
					t.Errorf("%s, after %s: stale is %t, confirmed at %s", name, step.after, stale, confirmed)
				}
			}
		})
	}
}

// fourNodes has the members a, b and c, and the worker w.
func fourNodes() []any {
	records := []any{&holdfast.App{Name: "shop"}, &holdfast.VolumeBinding{Volume: "data", Node: "b"}, &holdfast.Token{ID: "t"}}
	records = append(records, &holdfast.Service{App: "shop", Name: "db", HostPaths: []holdfast.HostPath{{Path: "/srv", Nodes: []string{"c"}}}})
	for id, role := range map[string]holdfast.Role{"a": holdfast.RoleMember, "b": holdfast.RoleMember, "c": holdfast.RoleMember, "w": holdfast.RoleWorker} {
		records = append(records, &holdfast.Node{ID: id, Name: id}, &holdfast.Principal{Identity: nodePrefix + id},
			&holdfast.NodeStatus{Node: id, Role: role, Epoch: 3, Witnesses: []string{"a", "b", "c"}})
	}
	return records
}

func TestRecoveryRemovesMembersAndKeepsWorkers(t *testing.T) {
	m, before := Manifest{Kind: recoveryKind}, store.NewSnapshot(1, fourNodes()...)
	after, err := before.Try(time.Now(), func(tx *store.Tx) error { m.rewrite(before, tx, cluster.Identity{ID: "a"}, "a"); return nil })
	check(t, err)
	for id, gone := range map[string]bool{"a": false, "b": true, "c": true, "w": false} {
		st := after.NodeStatus(id)
		if after.Removed(id) != gone || st.Dead() != gone || (st.Role == holdfast.RoleMember) != (id == "a") || !slices.Equal(st.Witnesses, []string{"a"}) {
			t.Errorf("node %s: removed %t, %+v", id, after.Removed(id), st)
		}
	}
	if home, ok := after.VolumeBindings.Get("data"); !ok || home.Node != "b" || after.Tokens.Len() > 0 {
		t.Errorf("the volume is at %+v, and %d tokens are left", home, after.Tokens.Len())
	}
	if notes := strings.Join(m.consequences(before, "a"), "\n"); !strings.Contains(notes, "Volume data is on b") || !strings.Contains(notes, "mounts /srv on c") {
		t.Errorf("the notes are:\n%s", notes)
	}
}

func TestRecoveryNamesTheWayOutForAReplicatedVolume(t *testing.T) {
	for nodes, advice := range map[string]string{"ab": "volume recover files --on a", "bc": "volume rm files", "aw": "its later writes are missing"} {
		rv := &holdfast.ReplicatedVolume{Database: holdfast.Database{Volume: "files", Members: []holdfast.DatabaseMember{{Node: nodes[:1]}, {Node: nodes[1:]}}}}
		snap := store.NewSnapshot(1, append(fourNodes(), rv, &holdfast.VolumeBinding{Volume: "files", Node: nodes[1:], Replicated: true})...)
		notes := strings.Join((&Manifest{Kind: recoveryKind}).consequences(snap, "a"), "\n")
		if !strings.Contains(notes, advice) || strings.Contains(notes, "Volume files is on") {
			t.Errorf("with copies on %s, the notes are:\n%s", nodes, notes)
		}
	}
}

func TestRestoringACopyTwiceRepeatsNoEpoch(t *testing.T) {
	m, before := Manifest{Kind: backupKind}, store.NewSnapshot(1, append(fourNodes(), &holdfast.Database{App: "shop", Volume: "data", Epoch: 7})...)
	epochs := func(at time.Time) []uint64 {
		after, err := before.Try(at, func(tx *store.Tx) error { m.rewrite(before, tx, cluster.Identity{ID: "a"}, "a"); return nil })
		check(t, err)
		return []uint64{after.NodeStatus("a").Epoch, after.NodeStatus("w").Epoch, after.DatabaseOf("shop", "").Epoch}
	}
	first, second := epochs(time.Now()), epochs(time.Now().Add(time.Minute))
	for i := range first {
		if second[i] < first[i]+1000 {
			t.Errorf("the epochs are %v, and then %v", first, second)
		}
	}
}

// The original cluster and each restored one deploy once a minute.
func TestRestoringACopyRepeatsNoReleaseNumber(t *testing.T) {
	m := Manifest{Kind: backupKind, Taken: time.Now()}
	before := store.NewSnapshot(1, append(fourNodes(), &holdfast.Service{App: "shop", Name: "web", Release: 7, Last: 7})...)
	used := 7
	for day := range 2 {
		used += 24 * 60
		after, err := before.Try(m.Taken.Add(time.Duration(day+1)*24*time.Hour), func(tx *store.Tx) error {
			m.rewrite(before, tx, cluster.Identity{ID: "a"}, "a")
			return nil
		})
		check(t, err)
		web, _ := after.Services.Get("shop/web")
		if web.Last < used || web.Release != 7 {
			t.Fatalf("release %d runs, and the next is %d, although %d was used", web.Release, web.Last+1, used)
		}
		used = web.Last
	}
}

// A new member is a session host before it has copied the sessions.
func TestRecoveryWarnsOfSessionsThatTheSurvivorLacks(t *testing.T) {
	m := Manifest{Kind: recoveryKind}
	snap := store.NewSnapshot(1, append(fourNodes(), &holdfast.Keyspace{App: "shop", Service: "cart", ID: "s"},
		&holdfast.Incarnations{App: "shop", Service: "cart", Space: "s", ByNode: map[string]uint64{"b": 2}, Voters: []uint64{2}})...)
	for survivor, lost := range map[string]bool{"a": true, "b": false} {
		if notes := strings.Join(m.consequences(snap, survivor), "\n"); strings.Contains(notes, "shop/cart are lost") != lost {
			t.Errorf("the notes on %s are:\n%s", survivor, notes)
		}
	}
}

// openMember starts an etcd member with the directories of n until the test ends.
func openMember(t *testing.T, n Target) (*etcd.Engine, *store.Store) {
	t.Helper()
	engine, err := etcd.Start(t.Context(), etcd.Config{Dir: n.EtcdDir, Name: n.Node})
	check(t, err)
	t.Cleanup(func() { engine.Close() })
	state, err := OpenState(t.Context(), engine, n.ClusterDir)
	check(t, err)
	return engine, state
}

func newTarget(t *testing.T, id string) Target {
	return Target{
		Node: id, Name: id, URL: "https://127.0.0.1:7443", Log: slog.New(slog.DiscardHandler),
		DataDir: t.TempDir(), ClusterDir: t.TempDir(), EtcdDir: t.TempDir(), ImageDir: t.TempDir(), SessionDir: t.TempDir(),
		Reset: func(context.Context, bool) error { return nil },
	}
}

// withEntries returns a well-formed copy of a zip file in which some entries have other content.
func withEntries(t *testing.T, file []byte, replaced map[string][]byte) []byte {
	t.Helper()
	in, err := zip.NewReader(bytes.NewReader(file), int64(len(file)))
	check(t, err)
	var copied bytes.Buffer
	out := zip.NewWriter(&copied)
	for _, f := range in.File {
		content, ok := replaced[f.Name]
		if !ok {
			check(t, out.Copy(f))
			continue
		}
		w, err := out.Create(f.Name)
		check(t, err)
		_, err = w.Write(content)
		check(t, err)
	}
	check(t, out.Close())
	return copied.Bytes()
}

func TestCheckEmpty(t *testing.T) {
	fresh := []any{&holdfast.Node{ID: "a"}, &holdfast.Principal{Identity: nodePrefix + "a"}, &holdfast.Principal{Identity: "user/bob", Removed: time.Now()}}
	check(t, CheckEmpty(store.NewSnapshot(1, fresh...)))
	for want, noun := range map[string]any{"apps": &holdfast.App{Name: "shop"}, "other nodes": &holdfast.Node{ID: "b"}, "users": &holdfast.Principal{Identity: "user/ada"}} {
		if err := CheckEmpty(store.NewSnapshot(1, append(fresh, noun)...)); !errors.Is(err, holdfast.ErrConflict) || !strings.Contains(err.Error(), "has "+want) {
			t.Errorf("with %s: %v", want, err)
		}
	}
}

func TestCheckPeers(t *testing.T) {
	snap := store.NewSnapshot(1, fourNodes()...)
	for _, c := range []struct {
		peers map[string]PeerStatus
		want  string
	}{
		{nil, ""},
		{map[string]PeerStatus{"b": {Applied: 10}, "c": {Applied: 9}, "w": {}}, ""},
		{map[string]PeerStatus{"b": {Applied: 11}, "w": {Quorum: true}}, "node w still reaches a quorum"},
		{map[string]PeerStatus{"b": {Applied: 11}, "c": {Applied: 12}}, "member c is running and has newer state"},
	} {
		if err := CheckPeers(snap, 10, c.peers); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: %v, want %q", c.peers, err, c.want)
		}
	}
}

// A damaged backup is not staged. A restore that is interrupted at any of its steps is completed by the next start.
func TestInterruptedRestore(t *testing.T) {
	old := newTarget(t, "a")
	authority, err := cluster.NewAuthority("test", time.Now())
	check(t, err)
	check(t, cluster.SaveAuthority(old.ClusterDir, authority))
	check(t, os.WriteFile(filepath.Join(old.ClusterDir, "gateway.key"), []byte("key"), 0o600))
	engine, state := openMember(t, old)
	check(t, state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, noun := range fourNodes() {
			tx.Put(noun)
		}
		return nil
	}))
	key, err := age.GenerateX25519Identity()
	check(t, err)
	var encrypted bytes.Buffer
	source := Source{Cluster: "test", ClusterDir: old.ClusterDir, Engine: engine, State: state}
	check(t, source.Backup(t.Context(), &encrypted, []age.Recipient{key.Recipient()}))
	plain, err := age.Decrypt(&encrypted, key)
	check(t, err)
	backup, err := io.ReadAll(plain)
	check(t, err)

	target, accept := newTarget(t, "new"), func(Manifest) error { return nil }
	flipped := bytes.Clone(backup)
	flipped[200] ^= 0xff
	other, err := cluster.NewAuthority("other", time.Now())
	check(t, err)
	otherDir := t.TempDir()
	check(t, cluster.SaveAuthority(otherDir, other))
	otherKeys := map[string][]byte{}
	for _, name := range []string{cluster.RootFile, "ca.key"} {
		otherKeys[keysDir+name], err = os.ReadFile(filepath.Join(otherDir, name))
		check(t, err)
	}
	for _, damaged := range [][]byte{
		nil, backup[:len(backup)/2], flipped,
		withEntries(t, backup, map[string][]byte{keysDir + "ca.key": []byte("no key")}),
		withEntries(t, backup, map[string][]byte{stateEntry: []byte("no snapshot")}),
		withEntries(t, backup, otherKeys),
	} {
		_, err := StageBackup(t.Context(), target.DataDir, bytes.NewReader(damaged), accept)
		if left, _ := os.ReadDir(target.DataDir); !errors.Is(err, holdfast.ErrInvalid) || len(left) > 0 {
			t.Fatalf("a damaged backup: %v, and it leaves %v", err, left)
		}
	}
	_, err = StageBackup(t.Context(), target.DataDir, bytes.NewReader(backup), accept)
	check(t, err)
	for step, dir := range []*string{&target.ImageDir, &target.ClusterDir, &target.EtcdDir, &target.SessionDir} {
		good := *dir
		if *dir = filepath.Join(good, "no\x00path"); target.Apply(t.Context()) == nil {
			t.Fatalf("step %d did not fail", step)
		}
		*dir = good
	}
	check(t, target.Apply(t.Context()))
	_, restored := openMember(t, target)
	check(t, target.Apply(t.Context())) // nothing is staged: it would fail on the running member
	snap := restored.Snapshot()
	if snap.Apps.Len() != 1 || !snap.Removed("a") || !snap.Removed("w") || snap.NodeStatus("new").Role != holdfast.RoleMember {
		t.Errorf("%d apps; a is %+v, the new node %+v", snap.Apps.Len(), snap.NodeStatus("a"), snap.NodeStatus("new"))
	}
	if creds, err := cluster.ReadCredentials(target.ClusterDir); err != nil || creds.Fingerprint() != authority.Fingerprint() {
		t.Errorf("the node has no certificate of the restored authority: %v", err)
	}

	again := newTarget(t, "again")
	_, err = StageBackup(t.Context(), again.DataDir, bytes.NewReader(backup), accept)
	check(t, err)
	check(t, again.Apply(t.Context()))
	if _, second := openMember(t, again); second.Snapshot().Revision <= snap.Revision {
		t.Errorf("a second restore is at revision %d, after %d", second.Snapshot().Revision, snap.Revision)
	}
}

func TestScheduleKeepsTheNewestAndSurvivesFailures(t *testing.T) {
	dir := t.TempDir()
	destination, err := objstore.Open(dir, objstore.Options{})
	check(t, errors.Join(err, os.Mkdir(filepath.Join(dir, "p"), 0o700)))
	s := Schedule{Store: destination, Folder: "p", Every: time.Hour, Keep: 2}
	for _, name := range []string{"other-19990101T000000Z.age", "19990101T000000Z.age.tmp"} {
		check(t, os.WriteFile(filepath.Join(dir, "p", name), nil, 0o600))
	}
	synctest.Test(t, func(t *testing.T) {
		for _, outcome := range []error{nil, io.ErrShortWrite} {
			ctx, cancel := context.WithTimeout(t.Context(), 210*time.Minute)
			var reported error
			s.Run(ctx, func(context.Context, io.Writer) error { return outcome }, func(_ time.Time, err error) { reported = err })
			cancel()
			names, err := fs.Glob(os.DirFS(filepath.Join(dir, "p")), "*")
			check(t, err)
			if want := []string{"20000101T020000Z.age", "20000101T030000Z.age", "other-19990101T000000Z.age"}; !slices.Equal(names, want) || !errors.Is(reported, outcome) {
				t.Errorf("when backups return %v: files %v, reported %v", outcome, names, reported)
			}
		}
	})
}

// A backup that a wrong clock dated in the future neither delays new backups nor takes their place among the kept ones.
func TestScheduleIgnoresBackupsFromTheFuture(t *testing.T) {
	dir := t.TempDir()
	destination, err := objstore.Open(dir, objstore.Options{})
	check(t, errors.Join(err, os.Mkdir(filepath.Join(dir, "p"), 0o700)))
	future := []string{"20300101T000000Z.age", "20300101T010000Z.age"}
	for _, name := range future {
		check(t, os.WriteFile(filepath.Join(dir, "p", name), nil, 0o600))
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 150*time.Minute)
		defer cancel()
		s := Schedule{Store: destination, Folder: "p", Every: time.Hour, Keep: 2}
		s.Run(ctx, func(context.Context, io.Writer) error { return nil }, func(_ time.Time, err error) { check(t, err) })
	})
	names, err := fs.Glob(os.DirFS(filepath.Join(dir, "p")), "*")
	check(t, err)
	if want := append([]string{"20000101T010000Z.age", "20000101T020000Z.age"}, future...); !slices.Equal(names, want) {
		t.Errorf("files %v, want %v", names, want)
	}
}

func TestOutlineHasOwnReplicas(t *testing.T) {
	dir := t.TempDir()
	check(t, saveOutline(dir, store.NewSnapshot(1, append(fourNodes(),
		&holdfast.Replica{ID: "r1", App: "shop", Service: "web", Node: "w"}, &holdfast.Status{ID: "r1"},
		&holdfast.Replica{ID: "r2", App: "shop", Service: "web", Node: "a"}, &holdfast.Status{ID: "r2"})...), "w"))
	snap, err := ReadOutline(dir)
	check(t, err)
	if _, ok := snap.Services.Get("shop/web"); !ok || snap.Replicas.Len() != 1 || snap.Nodes.Len() != 4 {
		t.Errorf("%d services, %d replicas, %d nodes", snap.Services.Len(), snap.Replicas.Len(), snap.Nodes.Len())
	}
}

func FuzzVerify(f *testing.F) {
	var seed bytes.Buffer
	check(f, writeArchive(&seed, Manifest{Format: formatVersion, Kind: backupKind}, nil))
	f.Add(seed.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := verify(bytes.NewReader(data), int64(len(data))); err == nil && !bytes.Contains(data, []byte(stateEntry)) {
			t.Error("a backup without state is accepted")
		}
	})
}
