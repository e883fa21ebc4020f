//go:build linux

// Package kernel has the system calls that the native and OCI runtimes share.
//
// May import only libraries.
package kernel

import (
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// NewFS creates a detached mount of a new file system. options are name and value pairs; a flag has
// an empty value.
func NewFS(kind string, attrs int, options ...string) (int, error) {
	fs, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, fmt.Errorf("open file system %s: %w", kind, err)
	}
	defer unix.Close(fs)
	for i := 0; i < len(options); i += 2 {
		name, value := options[i], options[i+1]
		if value == "" {
			err = unix.FsconfigSetFlag(fs, name)
		} else {
			err = unix.FsconfigSetString(fs, name, value)
		}
		if err != nil {
			return -1, fmt.Errorf("set %s option %s=%s: %w", kind, name, value, withKernelLog(fs, err))
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, fmt.Errorf("create file system %s: %w", kind, withKernelLog(fs, err))
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, attrs)
	if err != nil {
		return -1, fmt.Errorf("mount %s: %w", kind, withKernelLog(fs, err))
	}
	return fd, nil
}

// withKernelLog appends the kernel's messages for the file system context fs to err.
func withKernelLog(fs int, err error) error {
	var desc []string
	buf := make([]byte, 512)
	for len(desc) < 4 {
		n, e := unix.Read(fs, buf)
		if e != nil || n <= 0 {
			break
		}
		desc = append(desc, strings.TrimSpace(strings.TrimPrefix(string(buf[:n]), "e ")))
	}
	if len(desc) == 0 {
		return err
	}
	return fmt.Errorf("%w (%s)", err, strings.Join(desc, "; "))
}

// NewOverlay creates a detached overlay of layers, uppermost first. It is volatile, which skips syncs, because the writable layer is
// never read after a crash. Options are passed separately, so a path cannot inject another one.
func NewOverlay(layers []string, upper, work string) (int, error) {
	options := []string{"upperdir", upper, "workdir", work, "volatile", "", "source", "overlay"}
	escaped := make([]string, len(layers))
	for i, layer := range layers {
		escaped[i] = layerEscaper.Replace(layer)
	}
	const longest = 255 // maximum length of an option value
	if all := strings.Join(escaped, ":"); len(all) <= longest {
		return NewFS("overlay", 0, append(options, "lowerdir", all)...)
	}
	for _, layer := range layers { // Linux 6.5
		options = append(options, "lowerdir+", layer)
	}
	return NewFS("overlay", 0, options...)
}

var layerEscaper = strings.NewReplacer(`\`, `\\`, `:`, `\:`)

// OnSpareThread runs do on a locked thread and never unlocks it, so that Go terminates the thread
// afterwards. Call it in a new goroutine. It avoids the main thread, which Go does not terminate
// and which /proc/self refers to.
func OnSpareThread(do func()) {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() {
		defer runtime.UnlockOSThread()
		other := make(chan struct{})
		go func() {
			runtime.LockOSThread() // gets another thread, since the main one is locked
			close(other)
			do()
		}()
		<-other
		return
	}
	do()
}

// OnThread runs f on a disposable thread and waits for it, so that f may change per-thread state.
func OnThread(f func() error) error {
	done := make(chan error)
	go OnSpareThread(func() { done <- f() })
	return <-done
}

// BootID returns the kernel's identifier of the current boot.
func BootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot id: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}

// BoundingSet returns this process's capability bounding set as a bit mask. It cannot grant other capabilities.
func BoundingSet() (mask uint64) {
	for n := range 64 {
		if has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(n), 0, 0, 0); err == nil && has == 1 {
			mask |= 1 << n
		}
	}
	return mask
}
