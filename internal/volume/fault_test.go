package volume

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable/durabletest"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// contents returns the listings of all volumes and snapshots that are not empty, as the next agent would find them.
func contents(t *testing.T, s *Store) (all []string) {
	t.Helper()
	s, err := Open(s.dir, nil)
	must(t, err)
	s.Clear()
	note := func(dir string) {
		if empty, _ := isEmpty(dir); !empty {
			all = append(all, listing(t, dir))
		}
	}
	volumes, err := s.List()
	must(t, err)
	for _, v := range volumes {
		path, err := s.Ensure(ctx, holdfast.Volume{Name: v.Name}, nil)
		must(t, err)
		note(path)
	}
	snapshots, err := s.Snapshots("")
	must(t, err)
	for _, snap := range snapshots {
		note(s.SnapshotPath(snap.Volume, snap.ID))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Whichever call fails, no data is lost and no partial copy appears.
func TestEveryWriteMayFail(t *testing.T) {
	testenv.Root(t)
	scenarios := map[string]durabletest.Scenario{}
	for name, op := range map[string]func(s *Store, old Snapshot, tar *bytes.Buffer) error{
		"snapshot": func(s *Store, _ Snapshot, _ *bytes.Buffer) error {
			return errorOf(s.Snapshot(ctx, "data", "", Freezer{}))
		},
		"restore": func(s *Store, old Snapshot, _ *bytes.Buffer) error { return errorOf(s.Restore(ctx, "data", old.ID)) },
		"import":  func(s *Store, _ Snapshot, tar *bytes.Buffer) error { return s.Import(ctx, "other", tar) },
		"receive": func(s *Store, old Snapshot, tar *bytes.Buffer) error {
			return errorOf(s.Receive(ctx, old, time.Time{}, tar))
		},
		"recover": func(s *Store, old Snapshot, _ *bytes.Buffer) error {
			s.Follow("a", func(string) holdfast.VolumeBinding { return holdfast.VolumeBinding{Epoch: 1} })
			return s.Recover(ctx, dataVolume, old.ID)
		},
		"fill": func(s *Store, _ Snapshot, _ *bytes.Buffer) error {
			return errorOf(s.Ensure(ctx, holdfast.Volume{Name: "other"}, FromDir(s.data("data"), "/")))
		},
	} {
		scenarios[name] = func(t *testing.T, faulty func(func() error) error) {
			s, data := newVolume(t)
			old, err := s.Snapshot(ctx, "data", "", Freezer{})
			must(t, err)
			var tar bytes.Buffer
			must(t, Pack(ctx, data, &tar))
			write(t, data+"/db/table", "newer")
			want := contents(t, s)
			_ = faulty(func() error { return op(s, old, &tar) })
			if got := contents(t, s); !slices.Equal(got, want) {
				t.Errorf("the store holds\n%s\nwant\n%s", got, want)
			}
			if empty, _ := isEmpty(data); empty {
				if info, _ := s.Inspect("data"); info.Matches(s.binding("data")) {
					t.Error("a replica would start on an empty volume")
				}
			}
		}
	}
	durabletest.Run(t, scenarios)
}

func errorOf[T any](_ T, err error) error { return err }
