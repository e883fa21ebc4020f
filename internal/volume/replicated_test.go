package volume

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/holdfast/holdfast/internal/sys/durable/durabletest"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// convertible is a store whose volume "data" has a binding, and a directory in place of its replicated file system.
type convertible struct {
	*Store
	bound holdfast.VolumeBinding
}

func newConvertible(t *testing.T) *convertible {
	s, _ := newVolume(t)
	info, err := s.Inspect("data")
	must(t, err)
	c := &convertible{s, holdfast.VolumeBinding{Volume: "data", Node: "a", ID: info.ID}}
	s.Follow("a", func(string) holdfast.VolumeBinding { return c.bound })
	must(t, s.Initialize("data"))
	return c
}

// settle does what the binding asks for.
func (c *convertible) settle() error {
	if c.bound.Replicated {
		return c.Link("data", nil)
	}
	return c.Unlink("data")
}

func (c *convertible) convert() error {
	conversion, err := c.Convert(ctx, "data")
	if err == nil {
		err = conversion.Finish(ctx)
	}
	if err != nil {
		return err
	}
	c.bound.Replicated = !c.bound.Replicated
	return c.settle()
}

func TestEveryWriteOfAConversionMayFail(t *testing.T) {
	testenv.Root(t)
	scenario := func(before int) durabletest.Scenario {
		return func(t *testing.T, faulty func(func() error) error) {
			c := newConvertible(t)
			for range before {
				must(t, c.convert())
			}
			write(t, c.data("data")+"/db/table", "newer")
			want := listing(t, c.data("data"))
			_ = faulty(c.convert)
			must(t, c.settle())
			path, err := c.Ensure(ctx, dataVolume, nil)
			if must(t, err); listing(t, path) != want {
				t.Errorf("the volume holds\n%s\nwant\n%s", listing(t, path), want)
			}
		}
	}
	durabletest.Run(t, map[string]durabletest.Scenario{"to replicated": scenario(0), "to local": scenario(1)})
}

// Otherwise a second attempt would take that for the newest one.
func TestFailedRestoreLeavesNoSnapshot(t *testing.T) {
	testenv.Root(t)
	c := newConvertible(t)
	must(t, c.convert())
	want, err := c.FindSnapshot("data", "")
	must(t, err)
	if c.restoreLinked(ctx, Snapshot{Volume: "data"}, func(string) error { return syscall.ENOSPC }) == nil {
		t.Fatal("restored")
	}
	if got, err := c.FindSnapshot("data", ""); err != nil || got.ID != want.ID {
		t.Errorf("the newest snapshot is %s, want %s: %v", got.ID, want.ID, err)
	}
}

// A restored cluster state may call a replicated volume local.
func TestAbandonedConversionNeverBecomesTheVolume(t *testing.T) {
	testenv.Root(t)
	c := newConvertible(t)
	must(t, c.convert())
	conversion, err := c.Convert(ctx, "data")
	must(t, err)
	must(t, conversion.Finish(ctx))
	must(t, conversion.Close())
	c.bound.Replicated = false
	must(t, c.settle())
	isKind(t, "use the volume", errorOf(c.Ensure(ctx, dataVolume, nil)), holdfast.ErrUnavailable)
}

func TestAnotherNodeCannotPointAVolumeAtTheHost(t *testing.T) {
	s := open(t)
	must(t, os.MkdirAll(s.MountPoint("data"), 0o700))
	must(t, os.Symlink("/", filepath.Join(s.MountPoint("data"), dataDir)))
	if s.Link("data", nil) == nil {
		t.Error("linked")
	}
}
