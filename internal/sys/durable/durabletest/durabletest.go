// Package durabletest injects failures into writes, syncs and renames, one call at a time. It
// intercepts the system calls with seccomp_unotify(2), so the code under test needs no hooks and
// cannot bypass it.
//
// May import the standard library and x/sys/unix.
package durabletest

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

const childEnv = "HOLDFAST_TEST_FAULTS"

// A Scenario sets up fresh files below t.TempDir, passes the operation under test to faulty, and checks the files afterwards.
// Faulty returns the operation's error.
type Scenario func(t *testing.T, faulty func(op func() error) error)

// Run runs each scenario with the operation's first call failing, then its second, and so on until it runs through; and again with all
// later calls failing too, as on a full disk. An operation that hides a failure fails the test.
// t must be a top-level test: it is run again in a child process, because a seccomp filter cannot be removed.
func Run(t *testing.T, scenarios map[string]Scenario) {
	if os.Getenv(childEnv) == "" {
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
		cmd.Env = append(os.Environ(), childEnv+"=1")
		out, err := cmd.CombinedOutput()
		t.Logf("%s", out)
		if err != nil {
			t.Fatal(err)
		}
		return
	}
	listener, err := intercept()
	if err != nil {
		t.Fatalf("install seccomp filter: %v", err)
	}
	in := new(injector)
	go in.serve(listener)
	for name, scenario := range scenarios {
		n := 0
		for in.try(t, name, scenario, fault{skip: n}) {
			in.try(t, name, scenario, fault{skip: n, lasting: true})
			n++
		}
		if n == 0 {
			t.Errorf("%s: no call was intercepted", name)
		}
		fmt.Printf("%s: %d calls\n", name, n)
	}
}

type fault struct {
	skip    int    // calls to allow before failing
	lasting bool   // all later calls fail too
	hit     string // the first call that failed
}

type injector struct {
	mu    sync.Mutex
	armed *fault
}

func (in *injector) arm(f *fault) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.armed = f
}

// try runs the scenario once and reports whether the fault was reached.
func (in *injector) try(t *testing.T, name string, scenario Scenario, f fault) bool {
	t.Run(fmt.Sprintf("%s/call=%d,lasting=%v", name, f.skip, f.lasting), func(t *testing.T) {
		scenario(t, func(op func() error) error {
			in.arm(&f)
			err := op()
			in.arm(nil)
			t.Logf("failed call: %q; result: %v", f.hit, err)
			if (err == nil) != (f.hit == "") {
				t.Fail()
			}
			return err
		})
	})
	return f.hit != ""
}

// calls maps each intercepted system call to its name and the index of its descriptor argument, or
// -1.
var calls = map[int32]struct {
	name string
	fd   int
}{
	unix.SYS_WRITE: {"write", 0}, unix.SYS_PWRITE64: {"write", 0}, unix.SYS_COPY_FILE_RANGE: {"write", 2}, unix.SYS_FTRUNCATE: {"truncate", 0},
	unix.SYS_FSYNC: {"sync", 0}, unix.SYS_FDATASYNC: {"sync", 0}, unix.SYS_SYNCFS: {"sync", 0}, unix.SYS_SYNC_FILE_RANGE: {"sync", 0},
	unix.SYS_RENAMEAT: {"rename", -1}, unix.SYS_RENAMEAT2: {"rename", -1},
}

// intercept installs the filter on all threads and returns its listener. It exempts the Go
// runtime's own writes, which cannot wait for a goroutine: those to standard error, and the 8-byte
// writes that wake the poller.
func intercept() (listener uintptr, err error) {
	const nr, arg0, arg2 = 0, 16, 32 // offsets in struct seccomp_data
	load := func(offset uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}
	}
	unless := func(value uint32, skip uint8) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jf: skip}
	}
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	filter := []unix.SockFilter{load(nr), unless(unix.SYS_WRITE, 6), load(arg0), unless(2, 1), allow, load(arg2), unless(8, 1), allow, load(nr)}
	for call := range calls {
		filter = append(filter, unless(uint32(call), 1), unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, allow)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// request is struct seccomp_notif.
type request struct {
	id   uint64
	_    [2]uint32
	nr   int32
	_    [3]uint32
	args [6]uint64
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     int64
	errno int32
	flags uint32
}

// serve responds to intercepted calls until the process exits.
func (in *injector) serve(listener uintptr) {
	for {
		var req request
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&req))); errno != 0 {
			continue // interrupted on either side
		}
		resp := response{id: req.id}
		switch {
		case in.fails(&req):
			resp.errno = -int32(unix.ENOSPC)
		case calls[req.nr].name != "sync": // syncs are skipped to save time
			resp.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
		}
		_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&resp)))
	}
}

func (in *injector) fails(req *request) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	f, call, path := in.armed, calls[req.nr], ""
	if f == nil {
		return false
	}
	if call.fd >= 0 {
		if path, _ = os.Readlink(fmt.Sprint("/proc/self/fd/", req.args[call.fd])); !strings.HasPrefix(path, "/") { // a socket or pipe
			return false
		}
	}
	if f.hit != "" {
		return f.lasting
	}
	if f.skip--; f.skip < 0 {
		f.hit = call.name + " " + path
	}
	return f.hit != ""
}
