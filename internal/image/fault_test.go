package image

import (
	"bytes"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/sys/durable/durabletest"
	"github.com/holdfast/holdfast/test/testenv"
)

// Whichever call fails, every image that the store lists after a restart is complete, and the operation can be repeated.
func TestEveryWriteMayFail(t *testing.T) {
	testenv.Root(t)
	remote := startRegistry(t) + "/app:1"
	push(t, remote, imageOf(t, crashLayer(3)))
	add := func(s *Store, ref string, n int) error {
		_, err := s.Import(t.Context(), bytes.NewReader(crashLayer(n)), ref, nil)
		return err
	}
	scenario := func(plain bool, op func(*Store) error) durabletest.Scenario {
		return func(t *testing.T, faulty func(func() error) error) {
			dir, opt := t.TempDir(), Options{PlainDirs: plain, Grace: time.Nanosecond}
			s := openStore(t, dir, opt)
			if err := add(s, "app:1", 1); err != nil {
				t.Fatal(err)
			}
			_ = faulty(func() error { return op(s) })
			s.Close()
			s = openStore(t, dir, opt)
			images, err := s.List(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, img := range images {
				checkWhole(t, s, img)
				readFile(t, img, "n")
			}
			if _, err := s.Get(t.Context(), "app:1"); err != nil {
				t.Errorf("the image from before: %v", err)
			}
			if err := op(s); err != nil {
				t.Errorf("repeated: %v", err)
			}
		}
	}
	durabletest.Run(t, map[string]durabletest.Scenario{
		"import as directories": scenario(true, func(s *Store) error { return add(s, "app:1", 2) }),
		"import and prune": scenario(false, func(s *Store) error {
			if err := add(s, "app:1", 2); err != nil {
				return err
			}
			_, err := s.Prune(t.Context(), func(ref, _ string) bool { return ref != "" })
			return err
		}),
		"pull": scenario(false, func(s *Store) error {
			_, err := s.Pull(t.Context(), remote, PullOptions{})
			return err
		}),
	})
}
