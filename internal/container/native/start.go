//go:build linux

package native

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/internal/container/stdio"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var validID = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,200}$`)

// starting holds the state of a container start in progress.
type starting struct {
	r      *Runtime
	box    *box
	spec   container.Spec
	launch *launch
	limits *limits
	dir    string // in Config.Dir
	root   int    // the overlay; -1 until created
	image  *imageMount
	mounts []*detachedMount
	null   int // the node's /dev/null; -1 until opened
	io     *stdio.Streams
	ends   stdio.Files // the container's ends of io
	ctr    *ctr
	slots  slots
}

// Start runs spec in a prewarmed sandbox. It implements container.Runtime.
func (r *Runtime) Start(ctx context.Context, spec container.Spec) (container.Status, error) {
	if err := ctx.Err(); err != nil {
		return container.Status{}, err
	}
	b, err := r.claim(spec)
	if err != nil {
		return container.Status{}, fmt.Errorf("start container %s: %w", spec.ID, err)
	}
	s := &starting{r: r, box: b, spec: spec, root: -1, null: -1, dir: r.boxDir(b.sandbox.ID)}
	status, err := s.start()
	if err != nil {
		s.abort()
		return container.Status{}, fmt.Errorf("start container %s: %w", spec.ID, err)
	}
	return status, nil
}

// claim takes the sandbox from the pool and reserves the container ID.
func (r *Runtime) claim(spec container.Spec) (*box, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.boxes[spec.Sandbox]
	if b == nil {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no sandbox %q", spec.Sandbox)
	}
	delete(r.boxes, spec.Sandbox)
	err := error(nil)
	switch {
	case !validID.MatchString(spec.ID):
		err = holdfast.Errorf(holdfast.ErrInvalid, "%q is not a valid container ID", spec.ID)
	case r.containers[spec.ID] != nil || r.claimed[spec.ID]:
		err = holdfast.Errorf(holdfast.ErrConflict, "a container with this ID already exists")
	}
	if err != nil {
		go r.discard(b)
		return nil, err
	}
	r.claimed[spec.ID] = true
	return b, nil
}

func (s *starting) start() (container.Status, error) {
	if err := s.parseSpec(); err != nil {
		return container.Status{}, err
	}
	s.reserveSlots()
	recorded := make(chan error, 1)
	go func() { recorded <- s.record() }() // concurrently, since the disk may be slow
	err := s.build()
	if err = errors.Join(err, <-recorded); err != nil {
		return container.Status{}, err
	}
	if err := s.storeStreams(); err != nil {
		return container.Status{}, err
	}
	return s.run()
}

// reserveSlots reserves fd store slots for the container's descriptors.
func (s *starting) reserveSlots() {
	v := &s.r.fdStore
	s.slots.Process = v.reserve()
	if s.spec.OCI.Process.Terminal {
		s.slots.Terminal = v.reserve()
	} else if s.spec.Stdin {
		s.slots.Stdin = v.reserve()
	}
}

// build sets up the container's file system and limits around the waiting process.
func (s *starting) build() error {
	if err := s.make(); err != nil {
		return err
	}
	if err := s.r.nsThreads.withMountNS(s.box.mnt, func() error { return container.SpecError(s.assemble()) }); err != nil {
		return err
	}
	return s.limits.apply(s.box)
}

// parseSpec validates and converts the whole spec before anything is created.
func (s *starting) parseSpec() (err error) {
	oci := s.spec.OCI
	if err := container.CheckOCI(oci); err != nil {
		return err
	}
	userNS := s.box.sandbox.UIDs != 0
	if s.launch, err = s.r.newLaunch(oci.Process, oci.Linux.Seccomp, userNS); err != nil {
		return err
	}
	s.launch.init, s.launch.hold = s.spec.Init, s.spec.Hold
	opt := s.box.sandbox.Opt
	if !opt.HostUTS {
		s.launch.hostname, s.launch.domainname = oci.Hostname, oci.Domainname
	}
	if s.launch.sysctls, err = parseSysctls(oci.Linux.Sysctl, opt); err != nil {
		return err
	}
	s.limits, err = parseLimits(oci)
	return err
}

// make creates everything that does not require entering the container's mount namespace.
func (s *starting) make() (err error) {
	userNS := -1
	if s.box.sandbox.UIDs != 0 {
		if userNS, err = s.box.child.openNamespace("user"); err != nil {
			return err
		}
		defer unix.Close(userNS)
	}
	overlaid := make(chan error, 1)
	go func() { // concurrently, since overlayfs creates files and the disk may be slow
		var err error
		s.root, s.image, err = s.r.makeRootfs(s.spec.Rootfs, s.dir, userNS)
		overlaid <- err
	}()
	err = s.makeParts(userNS)
	return errors.Join(<-overlaid, err)
}

// makeParts creates the mounts and streams, which do not need the root file system.
func (s *starting) makeParts(userNS int) (err error) {
	if s.mounts, err = makeMounts(s.spec.OCI.Mounts, s.box, userNS); err != nil {
		return container.SpecError(err)
	}
	if s.null, err = nullMount(); err != nil {
		return err
	}
	return s.openStreams()
}

// ptsMount returns the descriptor of the /dev/pts mount, or -1 if there is none.
func (s *starting) ptsMount() int {
	for _, m := range s.mounts {
		if m.spec.Type == "devpts" && filepath.Clean(m.spec.Destination) == "/dev/pts" {
			return m.fd
		}
	}
	return -1
}

// assemble builds the container's mount tree and pivots into it. It runs in the container's mount
// namespace.
func (s *starting) assemble() error {
	oci := s.spec.OCI
	root := rooted{fd: s.root, owner: int(s.box.sandbox.UIDs)}
	place := filepath.Join(s.r.cfg.RunDir, newRootDir)
	if err := unix.MoveMount(s.root, "", unix.AT_FDCWD, place, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount root: %w", err)
	}
	for _, m := range s.mounts {
		if err := m.place(root); err != nil {
			return err
		}
	}
	if err := populateDev(root, s.mounts, oci.Linux.Devices); err != nil {
		return err
	}
	if err := s.launch.lookUp(root, s.spec.User, s.spec.Groups); err != nil {
		return err
	}
	if err := s.launch.setHome(root); err != nil {
		return err
	}
	if err := s.chownStreams(root); err != nil {
		return err
	}
	if err := s.makeWorkingDir(root); err != nil {
		return err
	}
	if err := maskPaths(root, oci.Linux.MaskedPaths, s.null); err != nil {
		return err
	}
	if err := eachExisting(root, "protect", oci.Linux.ReadonlyPaths, protect); err != nil {
		return err
	}
	if oci.Root != nil && oci.Root.Readonly {
		if err := setAttr(s.root, unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}, false); err != nil {
			return err
		}
	}
	return pivot(s.root, oci.Linux.RootfsPropagation)
}

// pivot makes root the root of the mount namespace and all of its processes, and unmounts the old
// root.
func pivot(root int, propagation string) error {
	old, err := unix.Open("/", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open old root: %w", err)
	}
	defer unix.Close(old)
	if err := unix.Fchdir(root); err != nil {
		return fmt.Errorf("change to new root: %w", err)
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change root: %w", err)
	}
	if err := unix.Fchdir(old); err != nil {
		return fmt.Errorf("change to old root: %w", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount old root: %w", err)
	}
	if propagation == "" {
		return nil
	}
	if p, ok := propagations[propagation]; ok {
		return setAttr(root, unix.MountAttr{Propagation: p}, false)
	}
	return setAttr(root, unix.MountAttr{Propagation: propagations[propagation[1:]]}, true)
}

// lookUp resolves who and groups in the container's /etc/passwd and /etc/group, and sets l.user. An
// empty who keeps the current IDs.
func (l *launch) lookUp(root rooted, who string, groups []string) (err error) {
	if who == "" && len(groups) == 0 {
		return nil
	}
	if who == "" {
		who = fmt.Sprintf("%d:%d", l.user.UID, l.user.GID)
	}
	l.user, err = passwd.Lookup(root.fd, who, groups)
	return err
}

// setHome sets HOME to the user's home directory, unless the environment already has it.
func (l *launch) setHome(root rooted) error {
	if slices.ContainsFunc(l.env, func(e string) bool { return strings.HasPrefix(e, "HOME=") }) {
		return nil
	}
	home := l.user.Home
	if home == "" {
		u, err := passwd.Lookup(root.fd, strconv.FormatUint(uint64(l.user.UID), 10), nil)
		if err != nil {
			return err
		}
		home = u.Home
	}
	l.env = append(slices.Clip(l.env), "HOME="+home)
	return nil
}

// makeWorkingDir creates the working directory if the image lacks it.
func (s *starting) makeWorkingDir(root rooted) error {
	fd, err := root.mkdirAll(s.launch.cwd)
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "create working directory %s: %w", s.launch.cwd, err)
	}
	return unix.Close(fd)
}

// run sends the final program and waits for its execve.
func (s *starting) run() (container.Status, error) {
	var p program
	s.launch.perform(&p)
	if err := p.exec(s.box.child.ctl, descriptors(s.ends)...); err != nil {
		return container.Status{}, container.SpecError(err)
	}
	return s.r.started(s), nil
}
