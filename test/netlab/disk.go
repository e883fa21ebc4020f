package netlab

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Requests of ioctl(2) that package unix lacks.
const (
	freezeFS   = 0xc0045877 // FIFREEZE
	thawFS     = 0xc0045878 // FITHAW
	shutdownFS = 0x8004587d // EXT4_IOC_SHUTDOWN
	noLogFlush = 2          // its argument: write neither the journal nor any data
)

// blockDisk is ext4 on a loop device. The device's image is on a second file system, the medium. Freezing the medium stalls the
// device, and not just the calls above it: writes to the page cache still succeed, and an fsync that has begun hangs.
type blockDisk struct {
	dir    string // where it is mounted
	medium string // where the medium is mounted
	device *os.File
	mend   func() // ends a hang or a slowdown
}

// LimitDisk puts the node's data on its own ext4 disk of the given size, such as "256m", and reboots the node. From then on,
// PowerOff discards all writes that were not flushed. Call it before starting the agent.
func (n *Node) LimitDisk(size string) { n.T.Helper(); n.AddDisk(".", size) }

// AddDisk is like LimitDisk for one directory of the node's data, such as "volumes". A node can have one disk.
func (n *Node) AddDisk(dir, size string) {
	n.T.Helper()
	n.PowerOff()
	d := &blockDisk{dir: filepath.Join(n.DataDir(), dir), medium: filepath.Join(n.Dir, "medium"), mend: func() {}}
	n.T.Cleanup(func() {
		n.PowerOff()
		n.disk = nil
		if err := d.remove(); err != nil {
			n.T.Errorf("remove the disk of %s: %v", n.Name, err)
		}
	})
	if err := d.create(size); err != nil {
		n.T.Fatalf("make a disk of %s for %s: %v", size, n.Name, err)
	}
	n.disk = d
	n.Boot()
}

// create keeps the medium in memory, so that the host's disk does not set the pace.
func (d *blockDisk) create(size string) error {
	const script = `set -e
mkdir -p -m 700 "$1" "$2"
memory=$(mktemp /dev/shm/hfXXXXXX); trap 'rm "$memory"' EXIT
truncate -s "$3" "$memory"; truncate -s +"$3" "$memory"
mkfs.ext4 -q -m 0 -O ^has_journal "$memory"
mount -o loop,noinit_itable "$memory" "$2"
truncate -s "$3" "$2/image"
mkfs.ext4 -q -m 0 -T default -E lazy_journal_init "$2/image"
losetup --find --show "$2/image"`
	cmd := exec.Command("sh", "-c", script, "-", d.dir, d.medium, size)
	var complaint strings.Builder
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%w: %s", err, &complaint)
	}
	if d.device, err = os.Open(strings.TrimSpace(string(out))); err != nil {
		return err
	}
	// A device that is in use detaches when its last user is gone, also if the test is killed.
	if err := errors.Join(d.mount(), unix.IoctlSetInt(int(d.device.Fd()), unix.LOOP_CLR_FD, 0)); err != nil {
		return err
	}
	return errors.Join(os.Remove(filepath.Join(d.dir, "lost+found")), os.Chmod(d.dir, 0o700), control(d.dir, unix.Syncfs))
}

// mount turns off the heuristic with which ext4 hides a missing fsync before a rename.
func (d *blockDisk) mount() error {
	if err := unix.Mount(d.device.Name(), d.dir, "ext4", 0, "noauto_da_alloc,noinit_itable,errors=remount-ro"); err != nil {
		return fmt.Errorf("mount %s: %w", d.device.Name(), err)
	}
	return nil
}

// detach unmounts dir everywhere. Nodes that booted later have copies of the mount, which vanish with the directory.
func detach(dir string) error {
	if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	return errors.Join(os.Remove(dir), os.Mkdir(dir, 0o700))
}

func (d *blockDisk) remove() error {
	return errors.Join(detach(d.dir), d.device.Close(), detach(d.medium))
}

// control calls f with a descriptor of dir.
func control(dir string, f func(fd int) error) error {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	defer unix.Close(fd)
	return f(fd)
}

func (d *blockDisk) onMedium(request uint) error {
	return control(d.medium, func(fd int) error { return unix.IoctlSetInt(fd, request, 0) })
}

// fail makes all further I/O return EIO. What was not flushed never reaches the device.
func (d *blockDisk) fail() error {
	d.mend() // the shutdown waits for the device
	err := control(d.dir, func(fd int) error { return unix.IoctlSetPointerInt(fd, shutdownFS, noLogFlush) })
	if errors.Is(err, unix.EIO) { // it has failed already
		return nil
	}
	return err
}

// remount replays the journal of a failed disk, as a boot does.
func (d *blockDisk) remount() error {
	if err := detach(d.dir); err != nil {
		return err
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Millisecond) {
		f, err := os.OpenFile(d.device.Name(), os.O_RDONLY|os.O_EXCL, 0) // busy until the kernel has released the old mount
		if err == nil {
			f.Close()
			return d.mount()
		}
		if time.Now().After(deadline) {
			return err
		}
	}
}

// onDisk calls f with the node's disk, and fails the test if there is none or f fails.
func (n *Node) onDisk(what string, f func(*blockDisk) error) {
	n.T.Helper()
	if n.disk == nil {
		n.T.Fatalf("%s the disk of %s: it has none of its own (LimitDisk, or cluster up -disk)", what, n.Name)
	}
	if err := f(n.disk); err != nil {
		n.T.Fatalf("%s the disk of %s: %v", what, n.Name, err)
	}
}

// HangDisk makes the node's disk complete no write until MendDisk or PowerOff.
func (n *Node) HangDisk() { n.T.Helper(); n.stallDisk(nil) }

// SlowDisk makes the node's disk stall for the given time after every few milliseconds of work, until MendDisk or PowerOff.
func (n *Node) SlowDisk(stall time.Duration) {
	n.T.Helper()
	n.stallDisk(func() <-chan time.Time { return time.After(stall) })
}

// stallDisk freezes the medium, and lets it work briefly whenever a channel from next fires. With a nil next, it never does.
func (n *Node) stallDisk(next func() <-chan time.Time) {
	n.T.Helper()
	n.onDisk("stall", func(d *blockDisk) error {
		d.mend()
		if err := d.onMedium(freezeFS); err != nil {
			return err
		}
		stop := make(chan struct{})
		var stalling sync.WaitGroup
		stalling.Go(func() {
			for next != nil {
				select {
				case <-stop:
					return
				case <-next():
				}
				err := d.onMedium(thawFS)
				time.Sleep(5 * time.Millisecond)
				if err := errors.Join(err, d.onMedium(freezeFS)); err != nil {
					n.T.Errorf("slow down the disk of %s: %v", n.Name, err)
				}
			}
		})
		d.mend = sync.OnceFunc(func() {
			close(stop)
			stalling.Wait()
			if err := d.onMedium(thawFS); err != nil {
				n.T.Errorf("resume the disk of %s: %v", n.Name, err)
			}
		})
		return nil
	})
}

// MendDisk undoes HangDisk and SlowDisk. It does nothing on a node without a disk of its own.
func (n *Node) MendDisk() {
	if n.disk != nil {
		n.disk.mend()
	}
}

// FailDisk makes all I/O on the node's disk return EIO until PowerOff.
func (n *Node) FailDisk() { n.T.Helper(); n.onDisk("fail", (*blockDisk).fail) }

// ProtectDisk reports a file system error on the node's disk, which makes it read-only until PowerOff.
func (n *Node) ProtectDisk() {
	n.T.Helper()
	n.onDisk("protect", func(d *blockDisk) error {
		d.mend()
		return os.WriteFile(filepath.Join("/sys/fs/ext4", filepath.Base(d.device.Name()), "trigger_fs_error"), []byte("netlab"), 0)
	})
}

func (n *Node) filler() string { return filepath.Join(n.disk.dir, "filler") }

// FillDisk fills the node's disk.
func (n *Node) FillDisk() {
	n.T.Helper()
	n.onDisk("fill", func(*blockDisk) error {
		f, err := os.Create(n.filler())
		if err != nil {
			return err
		}
		defer f.Close()
		for at, step := int64(0), int64(1<<30); step >= 4096; {
			if err := unix.Fallocate(int(f.Fd()), 0, at, step); err == nil {
				at += step
			} else if step /= 2; !errors.Is(err, unix.ENOSPC) {
				return err
			}
		}
		return nil
	})
}

// FreeDisk undoes FillDisk. If the agent exited for lack of space, it is restarted, as systemd would do.
func (n *Node) FreeDisk() {
	n.T.Helper()
	n.onDisk("free", func(d *blockDisk) error { return errors.Join(os.Remove(n.filler()), control(d.dir, unix.Syncfs)) })
	select {
	case <-n.ended:
		n.StartAgain()
	default:
	}
}

// DiskFull fills a node's disk. Like the other disk faults, it needs LimitDisk.
func DiskFull(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the disk of " + n.Name + " is full", Node: n, Break: n.FillDisk, Mend: n.FreeDisk}
}

// DiskHangs stalls a node's disk.
func DiskHangs(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the disk of " + n.Name + " hangs", Node: n, Break: n.HangDisk, Mend: n.MendDisk}
}

// DiskSlows gives a node's disk a latency of up to half a second.
func DiskSlows(s *Segment, r *rand.Rand) Fault {
	n, stall := s.one(r), time.Duration(50+r.IntN(450))*time.Millisecond
	return Fault{Text: fmt.Sprintf("writes to the disk of %s take %v", n.Name, stall), Node: n, Break: func() { n.SlowDisk(stall) }, Mend: n.MendDisk}
}

// DiskFails makes a node's disk return EIO. The repair is a reboot.
func DiskFails(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the disk of " + n.Name + " returns I/O errors", Node: n, Break: n.FailDisk, Mend: n.powerCycle}
}

// DiskTurnsReadOnly makes a node's disk read-only. The repair is a reboot.
func DiskTurnsReadOnly(s *Segment, r *rand.Rand) Fault {
	n := s.one(r)
	return Fault{Text: "the disk of " + n.Name + " is read-only", Node: n, Break: n.ProtectDisk, Mend: n.powerCycle}
}

func (n *Node) powerCycle() { n.PowerOff(); PowerOn(n) }
