package volume

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Freezer pauses the replicas that use a volume during a snapshot. With the zero Freezer, a
// snapshot of a volume in use fails with ErrConflict.
type Freezer struct {
	// Pause freezes replicas and returns a function that resumes them. An error from resume fails
	// the snapshot.
	Pause func(ctx context.Context, replicas []string) (resume func(context.Context) error, err error)
	// Limit bounds how long they stay frozen. Default: 10 s.
	Limit time.Duration
}

// ErrPauseLimit means that a snapshot would have frozen replicas for longer than Freezer.Limit.
var ErrPauseLimit = errors.New("the changed files could not be copied within the pause limit")

const (
	defaultPauseLimit = 10 * time.Second
	// Up to livePasses run before the freeze, until one takes less than shortPass: the shorter it is, the less changes during it.
	livePasses = 3
	shortPass  = time.Second
)

// lockContent serializes operations that copy, replace or remove a volume's whole content. Acquire
// and Release do not take it. Take it before lock.
func (s *Store) lockContent(name string) (unlock func()) { return s.lock(name + "/content") }

// capture makes a point-in-time copy of a volume in the empty directory dst, and returns its Info
// at that time. Replicas may acquire and release the volume meanwhile. See mirror for room.
func (s *Store) capture(ctx context.Context, name, dst string, f Freezer, room func() error) (_ Info, err error) {
	defer s.lockContent(name)()
	if err := s.beginCapture(ctx, name); err != nil {
		return Info{}, err
	}
	defer func() { err = errors.Join(err, s.endCapture(name)) }()
	m := newMirror(s.data(name), dst, room)
	for range livePasses {
		begun := time.Now()
		if err := m.pass(ctx, true); err != nil {
			return Info{}, err
		}
		if used, _ := s.capturing.Load(name); used == false {
			return s.Inspect(name)
		}
		if time.Since(begun) < shortPass {
			break
		}
	}
	return s.frozenPass(ctx, name, m, f)
}

// beginCapture mounts the volume if it has driver options. It stays mounted until endCapture.
func (s *Store) beginCapture(ctx context.Context, name string) error {
	defer s.lock(name)()
	info, err := s.Inspect(name)
	if err != nil {
		return err
	}
	options, err := parseOptions(holdfast.Volume{Name: name, DriverOpts: info.DriverOpts})
	if err != nil {
		return err
	}
	if err := options.mount(ctx, info.Path); err != nil {
		return err
	}
	s.capturing.Store(name, len(info.Users) > 0)
	return nil
}

func (s *Store) endCapture(name string) error {
	defer s.lock(name)()
	s.capturing.Delete(name)
	if info, err := s.read(name); err == nil && len(info.Users) == 0 && len(info.DriverOpts) > 0 {
		return unmount(info.Path)
	}
	return nil
}

// frozenPass runs the last pass while the volume's users are frozen and new ones wait. They resume
// after f.Limit at the latest, even if the pass is stuck in I/O.
func (s *Store) frozenPass(ctx context.Context, name string, m *mirror, f Freezer) (Info, error) {
	unlock := sync.OnceFunc(s.lock(name))
	defer unlock()
	info, err := s.Inspect(name)
	if err != nil {
		return Info{}, err
	}
	limit := cmp.Or(f.Limit, defaultPauseLimit)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, holdfast.Errorf(holdfast.ErrConflict,
		"%w of %v: raise snapshots.max_pause, stop the service first, or keep volumes on XFS or btrfs", ErrPauseLimit, limit))
	defer cancel()
	resume := func(context.Context) error { return nil }
	if len(info.Users) > 0 {
		if f.Pause == nil {
			return Info{}, holdfast.Errorf(holdfast.ErrConflict, "it is in use by %s", strings.Join(info.Users, ", "))
		}
		if resume, err = f.Pause(ctx, info.Users); err != nil {
			return Info{}, err
		}
	}
	thaw := sync.OnceValue(func() error {
		defer unlock()
		return resume(context.WithoutCancel(ctx))
	})
	stop := context.AfterFunc(ctx, func() { _ = thaw() }) // its error is returned below
	err = m.pass(ctx, false)
	if !stop() {
		err = context.Cause(ctx)
	}
	return info, errors.Join(err, thaw())
}

// CheckRoom returns ErrUnavailable if the disk is almost full. Snapshots leave the rest for volumes.
func (s *Store) CheckRoom() error {
	disk, err := diskspace.Of(s.dir)
	if keep := disk.Reserve(diskspace.Snapshots); err == nil && disk.Free < keep {
		return holdfast.Errorf(holdfast.ErrUnavailable, "less than %d MiB would remain free in %s: remove snapshots (holdfast volume snapshots) or add space", keep>>20, s.dir)
	}
	return err
}

// checkedReader calls check before each read, and fails with its error.
type checkedReader struct {
	r     io.Reader
	check func() error
}

func (c checkedReader) Read(p []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}
