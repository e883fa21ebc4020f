package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/internal/sys/objstore"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func minute(n int) time.Time { return time.Unix(int64(n)*60, 0).UTC() }

func segment(timeline, n, marked int) LogFile {
	return LogFile{Name: fmt.Sprintf("%08X%X", timeline, n), Start: uint64(n) * 16, End: uint64(n+1) * 16, Marked: minute(marked)}
}

func TestChoose(t *testing.T) {
	old := Series{
		Folder: "old", Bases: []Base{{ID: "a", Finished: minute(10), Timeline: 1, Start: 20, End: 32}, {ID: "b", Finished: minute(100), Timeline: 2, Start: 130, End: 131},
			{ID: "abandoned", Finished: minute(12), Timeline: 1, Start: 33, End: 48}},
		Log: []LogFile{
			{Name: "00000002.history"}, segment(1, 0, 5), segment(1, 1, 11),
			segment(1, 2, 12), segment(2, 2, 40), // a forced failover abandoned the first
			segment(2, 3, 41), segment(2, 8, 101), // after a gap
		},
	}
	fresh := Series{Folder: "new", Bases: []Base{{ID: "c", Finished: minute(200)}}}
	for _, c := range []struct {
		id   string
		at   time.Time
		want string
	}{
		{"", time.Time{}, "2 generations"},
		{"x", time.Time{}, "no such backup"},
		{"", minute(9), "no such backup"},
		{"", minute(11), "a 1 [000000011] to 11"},
		{"", minute(20), "ends at 1970-01-01T00:12:00Z"},
		{"a", minute(20), "a 2 [000000011 000000012 000000022 00000002.history] to 20"},
		{"a", minute(50), "ends at 1970-01-01T00:41:00Z"},
		{"a", time.Time{}, "a 2 [000000011 000000012 000000022 000000023 00000002.history] at 41"},
		{"", minute(101), "b 2 [000000028 00000002.history] to 101"},
		{"", minute(300), "c 0 [] at 200"},
	} {
		p, err := Choose([]Series{old, fresh}, c.id, c.at)
		names, how := []string{}, map[bool]string{true: "at", false: "to"}[p.Target.IsZero()]
		for _, f := range p.Log {
			names = append(names, f.Name)
		}
		got := fmt.Sprint(p.Base.ID, " ", p.Timeline, " ", names, " ", how, " ", p.State.Unix()/60)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%q at %v: got %s, want %s", c.id, c.at, got, c.want)
		}
	}
}

// server is a LogSource that completes a segment at each Mark, and retains at most ten.
type server struct {
	mu    sync.Mutex
	files []LogFile
	next  int
}

func (s *server) WriteBase(_ context.Context, w io.Writer) (Base, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := tar.NewWriter(w)
	err := out.WriteHeader(&tar.Header{Name: "postgresql.auto.conf"})
	return Base{Finished: time.Now(), Timeline: 1, Start: uint64(s.next)*16 + 1}, errors.Join(err, out.Close())
}

func (s *server) Mark(context.Context, bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files = append(s.files, segment(1, s.next, int(time.Now().Unix()/60)+1))
	s.files, s.next = s.files[max(len(s.files)-10, 0):], s.next+1
	return nil
}

func (s *server) LogFiles(context.Context) ([]LogFile, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.files), nil
}

func (*server) WriteLog(f LogFile, w io.Writer) error {
	_, err := io.WriteString(w, f.Name)
	return err
}

func (*server) ReleaseLog(context.Context, uint64) error { return nil }

// flaky is a store whose changes fail once its budget is used up, as if the process had crashed.
type flaky struct {
	objstore.Store
	mu     sync.Mutex
	budget int
}

func (f *flaky) spend() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.budget--; f.budget < 0 {
		return errors.New("unreachable")
	}
	return nil
}

func (f *flaky) Put(ctx context.Context, name string, fill func(io.Writer) error) error {
	return f.Store.Put(ctx, name, func(w io.Writer) error { return errors.Join(fill(w), f.spend()) })
}

func (f *flaky) Delete(ctx context.Context, name string) error {
	if err := f.spend(); err != nil {
		return err
	}
	return f.Store.Delete(ctx, name)
}

type rig struct {
	*testing.T
	store  *flaky
	key    *age.X25519Identity
	server *server
}

func newRig(t *testing.T) *rig {
	store, err := objstore.Open(t.TempDir(), objstore.Options{})
	key, keyErr := age.GenerateX25519Identity()
	if err := errors.Join(err, keyErr); err != nil {
		t.Fatal(err)
	}
	return &rig{t, &flaky{Store: store}, key, &server{}}
}

// run runs a new schedule for d, in which the store accepts budget changes, and returns its last status.
func (r *rig) run(d, every time.Duration, budget int) (last holdfast.BackupStatus) {
	r.store.budget = budget
	ctx, cancel := context.WithTimeout(r.Context(), d)
	defer cancel()
	cfg := Config{Store: r.store, Folder: "app.db/one", Recipients: []age.Recipient{r.key.Recipient()}, Every: every, Keep: 2, Subdir: "18/docker"}
	NewSchedule(cfg, r.server, func(st holdfast.BackupStatus) { last = st }).Run(ctx)
	return last
}

// restorable restores each backup as far as possible, and returns the series and the names in the last one's volume.
func (r *rig) restorable() (series Series, names []string) {
	r.Helper()
	all, err := List(r.Context(), r.store, "app.db")
	if err != nil || len(all) != 1 {
		r.Fatal(all, err)
	}
	for _, base := range all[0].Bases {
		var objects, volume bytes.Buffer
		p, err := Choose(all, base.ID, time.Time{})
		if err := errors.Join(err, Send(r.Context(), r.store, "app.db", p.Objects(), &objects)); err != nil {
			r.Fatal(err)
		}
		keys := []age.Identity{r.key}
		if Restore(io.Discard, p, bytes.NewReader(objects.Bytes()[:600]), keys) == nil {
			r.Error("a truncated transfer was restored")
		}
		if err := Restore(&volume, p, &objects, keys); err != nil {
			r.Fatal(err)
		}
		found := map[string]bool{}
		for in := tar.NewReader(&volume); ; {
			h, err := in.Next()
			if err != nil {
				break
			}
			found[h.Name] = true
		}
		names = slices.Sorted(maps.Keys(found))
	}
	return all[0], names
}

// A schedule is interrupted after every number of changes. Each listed backup must be restorable, and the next one must expire the rest.
func TestEveryListedBackupIsRestorable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.run(time.Second, time.Minute, 1000)
		for budget := range 9 {
			time.Sleep(time.Minute)
			r.run(time.Second, time.Minute, budget)
			r.restorable()
		}
		time.Sleep(time.Minute)
		st := r.run(time.Second, time.Minute, 1000)
		series, names := r.restorable()
		objects, _ := r.store.List(t.Context(), "")
		if len(series.Bases) != 2 || len(objects) != 4+len(series.Log) || series.Log[0].End <= series.Bases[0].Start || st.Error != "" || !st.Last.Equal(series.Bases[1].Finished) {
			t.Errorf("status %+v, objects %v", st, objects)
		}
		if got := fmt.Sprint(names); !strings.Contains(got, "18/docker/pg_wal/00000001") || !strings.Contains(got, "18/docker/recovery.signal") {
			t.Errorf("the volume has %s", got)
		}
	})
}

func TestLostLogCausesABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.run(time.Second, 24*time.Hour, 1000)
		if st := r.run(15*time.Minute, 24*time.Hour, 0); !strings.Contains(st.Error, "unreachable") {
			t.Errorf("during the outage the status is %+v", st)
		}
		st := r.run(2*time.Minute, 24*time.Hour, 1000)
		series, _ := r.restorable()
		if _, complete := series.logAfter(series.Bases[len(series.Bases)-1]); !complete || st.Error != "" {
			t.Errorf("after it the status is %+v, and the series %+v", st, series)
		}
	})
}

func FuzzLogObject(f *testing.F) {
	f.Add(logObject("a", segment(1, 2, 3)))
	f.Fuzz(func(t *testing.T, name string) {
		if file, ok := parseLogObject(name); ok {
			_, _ = Choose([]Series{{Bases: []Base{{Start: 1, Finished: minute(1)}}, Log: []LogFile{file}}}, "", minute(2))
		}
	})
}
