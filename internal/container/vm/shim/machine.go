//go:build linux

package shim

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/vm/protocol"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Machine describes a virtual machine.
type Machine struct {
	Accelerator holdfast.Accelerator `json:"accelerator"`
	CPUs        int                  `json:"cpus"`
	MemoryMiB   int64                `json:"memoryMiB"`
	Image       bool                 `json:"image,omitempty"` // ImagePath exists
	MAC         string               `json:"mac,omitempty"`   // of its interface on Tap; empty if it has none
}

const (
	// QEMUUser is QEMU's user and group ID in the outer container.
	QEMUUser = 65534
	// Tap is the name of the tap device in the sandbox.
	Tap = "tap0"

	scratchBytes = 64 << 30
	bootTimeout  = 5 * time.Minute // many emulated guests may boot at once
)

// The node's programs. Debian 12 and Ubuntu 22.04 have the virtiofsd that was part of QEMU until version 8.
const (
	qemu            = "/usr/bin/qemu-system-x86_64"
	mkfs            = "/usr/sbin/mkfs.ext4"
	virtiofsd       = "/usr/libexec/virtiofsd"
	legacyVirtiofsd = "/usr/lib/qemu/virtiofsd"
)

// MissingPackages returns the Debian packages whose programs the shim needs and this machine lacks. Installing one may provide the next.
func MissingPackages() (names []string) {
	if !exists(qemu) {
		names = append(names, "qemu-system-x86")
	} else if !exists(virtiofsd) && !exists(legacyVirtiofsd) {
		names = append(names, "virtiofsd")
	}
	if !exists(mkfs) {
		names = append(names, "e2fsprogs")
	}
	return names
}

func exists(program string) bool { return unix.Access(program, unix.X_OK) == nil }

// boot starts virtiofsd and QEMU, and waits for the guest's init process. The session ends if one of them exits.
func (m Machine) boot(console *console) (*yamux.Session, error) {
	if err := makeScratchDisk(); err != nil {
		return nil, fmt.Errorf("create the writable layer: %w", err)
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	port, guestPort := os.NewFile(uintptr(pair[0]), "serial port"), os.NewFile(uintptr(pair[1]), "serial port")
	vmm := exec.Command(qemu, m.args()...)
	vmm.ExtraFiles = []*os.File{guestPort}
	programs := []*exec.Cmd{vmm}
	// With "auto", the guest drops its cache of a file on each open. The root's files are programs, and never change.
	for _, share := range []struct{ dir, cache string }{{RootPath, "always"}, {protocol.MountsDir, "auto"}} {
		listener, conn, err := virtiofsSockets()
		if err != nil {
			return nil, err
		}
		fs := virtiofsdCommand(share.dir, share.cache)
		fs.ExtraFiles, fs.SysProcAttr = []*os.File{listener}, &syscall.SysProcAttr{Setsid: true}
		programs, vmm.ExtraFiles = append(programs, fs), append(vmm.ExtraFiles, conn)
	}
	if m.Image {
		image, err := os.Open(ImagePath)
		if err != nil {
			return nil, err
		}
		vmm.ExtraFiles = append(vmm.ExtraFiles, image)
	}
	vmm.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: QEMUUser, Gid: QEMUUser}}
	// virtiofsd creates files as the guest's user, but without that user's supplementary groups. The guest has already checked the
	// permissions, so let virtiofsd keep its capabilities meanwhile. QEMU still loses them, in execve.
	const noSetuidFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP, which the children of this thread inherit
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_SECUREBITS, noSetuidFixup, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("set securebits: %w", err)
	}
	for _, cmd := range programs {
		cmd.Stdout, cmd.Stderr = console, console
		if err := cmd.Start(); err != nil {
			return nil, fmt.Errorf("%w: run holdfast node vm setup", err)
		}
		go func() {
			_ = cmd.Wait() // ProcessState has the result
			fmt.Fprintf(console, "%s: %s\n", cmd.Path, cmd.ProcessState)
			_ = unix.Shutdown(pair[0], unix.SHUT_RDWR)
			runtime.KeepAlive(port)
		}()
	}
	timeout := time.AfterFunc(bootTimeout, func() { _ = vmm.Process.Kill() })
	_, err = port.Read(make([]byte, 1))
	switch {
	case !timeout.Stop():
		return nil, fmt.Errorf("the guest did not respond within %s", bootTimeout)
	case err != nil:
		return nil, errors.New("it stopped")
	}
	return yamux.Client(port, protocol.MuxConfig())
}

// makeScratchDisk creates a sparse file with an empty file system. It needs no journal, because it is discarded with the VM.
func makeScratchDisk() error {
	cmd := exec.Command(mkfs, "-q", "-F", "-m0", "-O", "^has_journal,^metadata_csum,^metadata_csum_seed,uninit_bg,^resize_inode,sparse_super2",
		"-E", "lazy_itable_init,nodiscard,num_backup_sb=0", scratchPath, fmt.Sprintf("%dk", scratchBytes>>10))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return os.Chown(scratchPath, QEMUUser, QEMUUser)
}

// virtiofsSockets returns a listening socket for virtiofsd, and a connection to it for QEMU.
func virtiofsSockets() (listener, conn *os.File, _ error) {
	addr := &net.UnixAddr{Name: "/vm/virtiofs", Net: "unix"}
	l, err := net.ListenUnix("unix", addr)
	if err != nil {
		return nil, nil, err
	}
	defer l.Close()
	c, err := net.DialUnix("unix", nil, addr)
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	if listener, err = l.File(); err == nil {
		conn, err = c.File()
	}
	return listener, conn, err
}

// virtiofsdCommand leaves the writeback cache off, so that a write has reached the node when it returns. The thread pool keeps one fsync
// from blocking all other requests.
func virtiofsdCommand(dir, cache string) *exec.Cmd {
	common := []string{"--fd=3", "--thread-pool-size=16", "--rlimit-nofile=0"}
	if exists(virtiofsd) {
		return exec.Command(virtiofsd, append(common, "--shared-dir="+dir, "--sandbox=chroot", "--cache="+cache, "--xattr",
			"--announce-submounts", "--modcaps=-mknod", "--inode-file-handles=never", "--log-level=warn")...)
	}
	cmd := exec.Command(legacyVirtiofsd, append(common, "-o",
		"source="+dir+",sandbox=chroot,cache="+cache+",xattr,announce_submounts,modcaps=-mknod,log_level=warn")...)
	// Without a limit, glibc counts the CPUs when it needs a ninth arena. This virtiofsd's own seccomp filter kills it for that call.
	cmd.Env = append(os.Environ(), "MALLOC_ARENA_MAX=4")
	return cmd
}

// args returns QEMU's arguments. Descriptors 3 to 6 are the serial port, the two connections to virtiofsd and the image.
func (m Machine) args() []string {
	cmdline := "console=ttyS0 loglevel=2 panic=-1 reboot=t no_timer_check cryptomgr.notests rcupdate.rcu_expedited=1 lsm=capability audit=0" +
		" transparent_hugepage=madvise"
	cpu := "-accel kvm -cpu host,vmx=off,svm=off,pmu=off" // nested virtualization would expose more of KVM
	if m.Accelerator == holdfast.Emulation {
		// An emulated guest reads the node's TSC, and cannot calibrate it on a busy node. With ERMS, it would copy memory byte by byte.
		cpu, cmdline = "-accel tcg,tb-size=64 -cpu max,la57=off,erms=off,fsrm=off", fmt.Sprintf("%s mitigations=off tsc=reliable tsc_early_khz=%d", cmdline, tscKHz())
	}
	options := []string{
		"-M microvm,rtc=on,memory-backend=ram -nodefaults -no-user-config -display none -no-reboot -serial stdio", cpu,
		"-sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
		fmt.Sprintf("-smp %d -m %d -object memory-backend-memfd,id=ram,share=on,size=%[2]dM", m.CPUs, m.MemoryMiB),
		"-kernel", KernelPath, "-initrd", InitramfsPath,
		"-global virtio-mmio.force-legacy=false",
		"-device virtio-balloon-device,free-page-reporting=on -device virtio-rng-device",
		"-chardev socket,id=port,fd=3 -device virtio-serial-device,max_ports=2 -device virtserialport,chardev=port",
		"-chardev socket,id=root,fd=4 -device vhost-user-fs-device,chardev=root,tag=share",
		"-chardev socket,id=mounts,fd=5 -device vhost-user-fs-device,chardev=mounts,tag=" + protocol.MountsDir,
		"-drive id=scratch,if=none,format=raw,cache=unsafe,discard=unmap,werror=report,file=" + scratchPath, "-device virtio-blk-device,drive=scratch",
	}
	if m.Image {
		options = append(options, "-add-fd fd=6,set=1 -drive id=image,if=none,format=raw,readonly=on,file.locking=off,file=/dev/fdset/1 -device virtio-blk-device,drive=image")
	}
	if m.MAC != "" {
		options = append(options, "-netdev tap,id=net,script=no,downscript=no,ifname="+Tap, "-device virtio-net-device,netdev=net,mac="+m.MAC)
	}
	return append(strings.Fields(strings.Join(options, " ")), "-append", cmdline)
}

// console keeps the end of what the guest's console, QEMU and virtiofsd have printed.
type console struct {
	mu   sync.Mutex
	tail []byte
}

func (c *console) Write(p []byte) (int, error) {
	const keep = 1500
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tail = append(c.tail, p...)
	c.tail = c.tail[max(0, len(c.tail)-keep):]
	return len(p), nil
}

// explain adds the console's text to err.
func (c *console) explain(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Errorf("%w; console: %s", err, protocol.Printable(strings.TrimSpace(string(c.tail))))
}
