//go:build linux

package native

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/children"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/test/testenv"
)

// newZygote returns a zygote without a runtime.
func newZygote(t *testing.T) *zygote {
	t.Helper()
	self, err := newSelfImage(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	z := &zygote{children: &children.Set{}, self: self, sock: -1}
	t.Cleanup(z.close)
	return z
}

func spawn(t *testing.T, z *zygote, address string) *child {
	t.Helper()
	c, err := z.spawn(0, address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.pidfd >= 0 {
			c.reap()
		}
	})
	return c
}

// TestProgram covers system calls, pointers, registers and the error flags.
func TestProgram(t *testing.T) {
	c := spawn(t, newZygote(t), "")
	dir := t.TempDir()
	var p program
	file := p.str(filepath.Join(dir, "file"))
	p.do("open nothing", unix.SYS_OPENAT, unix.AT_FDCWD, p.str(filepath.Join(dir, "nothing")), unix.O_RDONLY, 0).Okay = int32(unix.ENOENT)
	ignored := p.do("open nothing", unix.SYS_OPENAT, unix.AT_FDCWD, p.str(filepath.Join(dir, "nothing")), unix.O_RDONLY, 0)
	ignored.Flags, ignored.Dst = initproc.IgnoreError|initproc.MinusOne, 20
	p.do("open", unix.SYS_OPENAT, unix.AT_FDCWD, file, unix.O_CREAT|unix.O_WRONLY, 0o600).Dst = 21
	text := "hello"
	p.do("write", unix.SYS_WRITE, reg(21), p.str(text), len(text)).Skip = 1
	p.do("never", unix.SYS_EXIT_GROUP, 9)
	// struct iovec, with a pointer in memory
	iov := p.space(16)
	p.pointer(iov, p.str(" again"))
	p.image[iov+8] = 6
	p.do("write vector", unix.SYS_WRITEV, reg(21), iov, 1)
	p.do("answer", initproc.OpReply)
	reply, err := p.run(c.ctl)
	if err != nil || reply.gone {
		t.Fatalf("%+v, %v", reply, err)
	}
	if reply.registers[20] != -1 || reply.registers[21] < initproc.FirstFree {
		t.Errorf("registers %v", reply.registers)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "file")); err != nil || string(got) != "hello again" {
		t.Errorf("%q, %v", got, err)
	}
	// Pass files with a program that fails.
	f, err := os.Create(filepath.Join(dir, "passed"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var q program
	q.do("write", unix.SYS_WRITE, reg(1), q.str("passed"), 6)
	q.do("enter nothing", unix.SYS_CHDIR, q.str(filepath.Join(dir, "nothing")))
	q.do("write", unix.SYS_WRITE, reg(1), q.str("too far"), 7)
	_, err = q.run(c.ctl, int(f.Fd()))
	if !errors.Is(err, syscall.ENOENT) || !strings.HasPrefix(err.Error(), "enter nothing: ") {
		t.Errorf("%v", err)
	}
	if got, err := os.ReadFile(f.Name()); err != nil || string(got) != "passed" {
		t.Errorf("%q, %v", got, err)
	}
	if code := c.wait(); code != 1 {
		t.Errorf("exit code %d", code)
	}
}

// TestWriteProc writes to the child's own /proc file, the way an AppArmor profile is set. make
// test-machines sets a real one.
func TestWriteProc(t *testing.T) {
	testenv.Root(t)
	c := spawn(t, newZygote(t), "")
	var p program
	p.makeFS(regProc, namespaceFS{kind: "proc"})
	p.writeProc("set name", "self/comm", "another")
	p.do("answer", initproc.OpReply)
	if reply, err := p.run(c.ctl); err != nil || reply.gone {
		t.Fatalf("%+v, %v", reply, err)
	}
	if name, err := os.ReadFile("/proc/" + strconv.Itoa(c.pid) + "/comm"); string(name) != "another\n" {
		t.Errorf("the child's name is %q, %v", name, err)
	}
}

// TestProgramTry checks that the first executable candidate runs and that EACCES is remembered.
func TestProgramTry(t *testing.T) {
	z := newZygote(t)
	dir := t.TempDir()
	denied := filepath.Join(dir, "denied")
	if err := os.WriteFile(denied, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		files []string
		want  error
		code  int
	}{
		{[]string{"/nothing", denied, "/bin/true"}, nil, 0},
		{[]string{"/nothing", "/bin/false"}, nil, 1},
		{[]string{"/nothing", denied, "/nothing"}, syscall.EACCES, 1},
		{[]string{"/nothing", "/bin/true/x"}, syscall.ENOENT, 1},
	} {
		c := spawn(t, z, "")
		var p program
		l := &launch{args: []string{"x"}}
		for _, file := range tc.files {
			p.do("execute "+file, unix.SYS_EXECVE, p.str(file), p.strs(l.args), p.strs(nil)).Flags = initproc.Try
		}
		p.do("execute", initproc.OpFail, int(unix.ENOENT))
		reply, err := p.run(c.ctl)
		if !errors.Is(err, tc.want) || reply.gone != (tc.want == nil) {
			t.Errorf("%v: %+v, %v", tc.files, reply.gone, err)
		}
		if code := c.wait(); code != tc.code {
			t.Errorf("%v: exit code %d", tc.files, code)
		}
	}
}

// TestChildOutlivesConnection checks that a listening child accepts programs from successive
// runtimes.
func TestChildOutlivesConnection(t *testing.T) {
	z := newZygote(t)
	address := filepath.Join(t.TempDir(), strings.Repeat("long", 40), "sock")
	if err := os.MkdirAll(filepath.Dir(address), 0o700); err != nil {
		t.Fatal(err)
	}
	c := spawn(t, z, address)
	for i := range 3 {
		var p program
		p.do("get pid", unix.SYS_GETPID).Dst = 20
		p.do("answer", initproc.OpReply)
		reply, err := p.run(c.ctl)
		if err != nil || int(reply.registers[20]) != c.pid {
			t.Fatalf("%d: %+v, %v", i, reply, err)
		}
		unix.Close(c.ctl)
		if c.ctl, err = connectControl(address); err != nil {
			t.Fatal(err)
		}
	}
	alone := spawn(t, z, "")
	unix.Close(alone.ctl)
	alone.ctl = -1
	if code := alone.wait(); code != 0 {
		t.Errorf("a child without a listener ended with %d", code)
	}
}

// TestZygoteRestarts: a zygote that died is replaced.
func TestZygoteRestarts(t *testing.T) {
	testenv.Root(t)
	z := newZygote(t)
	first := spawn(t, z, "")
	if err := z.proc.Kill(); err != nil {
		t.Fatal(err)
	}
	second := spawn(t, z, "")
	for _, c := range []*child{first, second} {
		var p program
		p.do("answer", initproc.OpReply)
		if reply, err := p.run(c.ctl); err != nil || reply.gone {
			t.Errorf("%+v, %v", reply, err)
		}
	}
}

// TestSelfImage checks that not even root can write to the binary that children run.
func TestSelfImage(t *testing.T) {
	testenv.Root(t)
	for name, make := range map[string]func() (*selfImage, error){
		"overlay": func() (*selfImage, error) { return overlaySelf(t.TempDir()) }, "memfd": memfdSelf,
	} {
		self, err := make()
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		z := &zygote{children: &children.Set{}, self: self, sock: -1}
		c := spawn(t, z, "")
		exe := "/proc/" + strconv.Itoa(c.pid) + "/exe"
		for _, path := range []string{exe, self.path()} {
			for _, flag := range []int{os.O_WRONLY, os.O_RDWR, os.O_WRONLY | os.O_TRUNC} {
				f, err := os.OpenFile(path, flag, 0)
				if err == nil {
					if _, err = f.Write([]byte("x")); err == nil {
						t.Errorf("%s: wrote to %s", name, path)
					}
					f.Close()
				}
			}
		}
		if err := unix.Chmod(exe, 0o777); err == nil && name == "overlay" {
			t.Errorf("%s: changed the mode of %s", name, exe)
		}
		c.reap()
		z.close()
	}
}

// TestBinaryReplaced checks that a zygote started after an on-disk upgrade still runs the current
// build.
func TestBinaryReplaced(t *testing.T) {
	testenv.Root(t)
	exe, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	binary := filepath.Join(dir, "binary")
	if err := os.WriteFile(binary, exe, 0o755); err != nil {
		t.Fatal(err)
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	z := &zygote{children: &children.Set{}, self: &selfImage{fd: fd, file: "binary"}, sock: -1} // its mtime differs from the running binary's
	defer z.close()
	c := spawn(t, z, "")
	if link, err := os.Readlink("/proc/" + strconv.Itoa(c.pid) + "/exe"); err != nil || !strings.HasPrefix(link, "/memfd:") {
		t.Errorf("the child runs %q, %v", link, err)
	}
}
