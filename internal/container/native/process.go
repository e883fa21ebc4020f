//go:build linux

package native

import (
	"encoding/binary"
	"fmt"
	"os"
	"path"
	"strings"
	"unsafe"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/apparmor"
	"github.com/holdfast/holdfast/internal/container/native/initproc"
	"github.com/holdfast/holdfast/internal/container/passwd"
	"github.com/holdfast/holdfast/internal/container/seccomp"
)

// launch fully describes a container process before it is created.
type launch struct {
	args, env []string
	cwd       string
	user      passwd.User
	umask     int // -1: inherited
	caps      capSets
	lastCap   int
	noNewPriv bool
	filter    []unix.SockFilter
	filterArg uint
	rlimits   []rlimit
	profile   string // AppArmor profile; empty inherits
	terminal  bool
	init      bool // run under the built-in PID 1
	hold      bool // run only the built-in PID 1
	// For a container's main process only.
	hostname, domainname string
	sysctls              [][2]string // path below /proc/sys, value
}

// rlimit is one resource limit.
type rlimit struct {
	name       string
	resource   int
	soft, hard uint64
}

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// regStdin is the first of the three registers that hold the standard streams.
const regStdin = 1

// perform adds the steps that take a waiting child to execve. The standard streams are in registers
// 1, 2 and 3.
func (l *launch) perform(p *program) {
	for fd := range 3 {
		p.do("set standard streams", unix.SYS_DUP3, reg(regStdin+fd), fd, 0)
	}
	if !l.init {
		l.session(p)
	}
	if l.hostname != "" {
		p.do("set host name", unix.SYS_SETHOSTNAME, p.str(l.hostname), len(l.hostname))
	}
	if l.domainname != "" {
		p.do("set domain name", unix.SYS_SETDOMAINNAME, p.str(l.domainname), len(l.domainname))
	}
	if len(l.sysctls) > 0 || l.profile != "" {
		p.makeFS(regProc, namespaceFS{kind: "proc"})
	}
	l.setSysctls(p)
	for _, r := range l.rlimits {
		value := p.bytes(binary.NativeEndian.AppendUint64(binary.NativeEndian.AppendUint64(nil, r.soft), r.hard))
		p.do("set limit "+r.name, unix.SYS_PRLIMIT64, 0, r.resource, value, 0)
	}
	if l.umask >= 0 {
		p.do("set umask", unix.SYS_UMASK, l.umask)
	}
	l.confine(p)
	// Close all host descriptors, so that no path can resolve to the host (CVE-2024-21626).
	p.do("close descriptors", unix.SYS_CLOSE_RANGE, initproc.FirstFree, 1<<32-1, 0)
	l.enterWorkingDir(p)
	l.dropPrivileges(p)
	if l.hold {
		p.do("wait for others", initproc.OpHold)
		return
	}
	if l.init {
		p.do("make init process", initproc.OpInit)
		l.session(p)
	}
	p.do("unblock signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, p.space(8), 0, 8)
	l.exec(p)
}

func (l *launch) session(p *program) {
	p.do("make session", unix.SYS_SETSID).Flags = initproc.IgnoreError // the child may already be a session leader
	if l.terminal {
		p.do("take terminal", unix.SYS_IOCTL, 0, unix.TIOCSCTTY, 0)
	}
}

// regProc holds a private procfs mount with nothing mounted over it (CVE-2025-52881,
// CVE-2019-16884).
const regProc = regMounts

// writeProc writes to a file in regProc.
func (p *program) writeProc(desc, file, text string) {
	const regFile = regSocket
	how := binary.NativeEndian.AppendUint64(nil, unix.O_WRONLY|unix.O_CLOEXEC)
	how = binary.NativeEndian.AppendUint64(how, 0)
	how = binary.NativeEndian.AppendUint64(how, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_XDEV)
	p.do(desc, unix.SYS_OPENAT2, reg(regProc), p.str(file), p.bytes(how), len(how)).Dst = regFile
	p.do(desc, unix.SYS_WRITE, reg(regFile), p.str(text), len(text))
	p.do(desc, unix.SYS_CLOSE, reg(regFile))
}

// confine applies the AppArmor profile at execve. The built-in PID 1 never execs, so it changes
// profile immediately and its child inherits that. Sharing a profile lets the two signal each
// other.
func (l *launch) confine(p *program) {
	if l.profile == "" {
		return
	}
	file, command := "exec", "exec "
	if l.init || l.hold {
		file, command = "current", "changeprofile "
	}
	p.writeProc("set AppArmor profile "+l.profile, "self/attr/apparmor/"+file, command+l.profile)
}

// setSysctls writes the sysctls through regProc. Linux 6.1 hides some network sysctls, such as
// net.core.somaxconn, from user namespaces. A sysctl that exists on the node but not in the
// container is skipped.
func (l *launch) setSysctls(p *program) {
	for _, s := range l.sysctls {
		desc := "set sysctl " + strings.ReplaceAll(s[0], "/", ".")
		if _, err := os.Stat("/proc/sys/" + s[0]); err == nil {
			there := p.do(desc, unix.SYS_FACCESSAT, reg(regProc), p.str("sys/"+s[0]), unix.F_OK)
			there.Flags, there.Skip = initproc.Try, 1
			p.do(desc, unix.SYS_GETPID).Skip = 3 // skip writeProc's three ops
		}
		p.writeProc(desc, "sys/"+s[0], s[1])
	}
}

// enterWorkingDir changes to the working directory and verifies that it is inside the container's
// root.
func (l *launch) enterWorkingDir(p *program) {
	desc := "change to working directory " + l.cwd
	p.do(desc, unix.SYS_CHDIR, p.str(l.cwd))
	buf := p.space(unix.PathMax)
	p.do(desc, unix.SYS_GETCWD, buf, unix.PathMax)
	p.do(desc+" outside of the container", initproc.OpByte, buf, int('/'), int(unix.EPERM))
}

func (l *launch) dropPrivileges(p *program) {
	if !l.noNewPriv {
		l.installFilter(p) // needs CAP_SYS_ADMIN in this case
	}
	p.dropBounding(l.caps, l.lastCap)
	p.do("keep capabilities", unix.SYS_PRCTL, unix.PR_SET_KEEPCAPS, 1)
	groups := appendUint32(nil, l.user.Groups...)
	p.do("set groups", unix.SYS_SETGROUPS, len(l.user.Groups), p.bytes(groups))
	p.do(fmt.Sprint("set group ", l.user.GID), unix.SYS_SETRESGID, l.user.GID, l.user.GID, l.user.GID)
	p.do(fmt.Sprint("set user ", l.user.UID), unix.SYS_SETRESUID, l.user.UID, l.user.UID, l.user.UID)
	p.do("keep capabilities", unix.SYS_PRCTL, unix.PR_SET_KEEPCAPS, 0)
	p.setCaps(l.caps)
	if l.noNewPriv {
		p.do("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		l.installFilter(p)
	}
}

func (l *launch) installFilter(p *program) {
	if len(l.filter) == 0 {
		return
	}
	code := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(l.filter))), len(l.filter)*int(unsafe.Sizeof(l.filter[0])))
	at := p.bytes(code)
	fprog := p.bytes(binary.NativeEndian.AppendUint64(nil, uint64(len(l.filter)))) // length, padding, pointer
	pointer := p.space(8)
	p.pointer(pointer, at)
	p.do("install seccomp filter", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, int(l.filterArg), fprog)
}

// exec adds an execve attempt for each candidate path.
func (l *launch) exec(p *program) {
	args, env := p.strs(l.args), p.strs(l.env)
	for _, file := range l.candidates() {
		p.do("execute "+file, unix.SYS_EXECVE, p.str(file), args, env).Flags = initproc.Try
	}
	p.do("execute "+l.args[0], initproc.OpFail, int(unix.ENOENT))
}

// candidates are the paths that execvp(3) would try.
func (l *launch) candidates() []string {
	name := l.args[0]
	if strings.Contains(name, "/") {
		return []string{name}
	}
	search := defaultPath
	for _, e := range l.env {
		if v, ok := strings.CutPrefix(e, "PATH="); ok {
			search = v
		}
	}
	var list []string
	for dir := range strings.SplitSeq(search, ":") {
		file := path.Join(dir, name)
		if !strings.Contains(file, "/") { // "" means the working directory
			file = "./" + file
		}
		list = append(list, file)
	}
	return list
}

func appendUint32(b []byte, list ...uint32) []byte {
	for _, v := range list {
		b = binary.NativeEndian.AppendUint32(b, v)
	}
	return b
}

// newLaunch converts an OCI process. Unsupported settings are an error.
func (r *Runtime) newLaunch(proc *specs.Process, filter *specs.LinuxSeccomp, userNS bool) (*launch, error) {
	if err := container.CheckProcess(proc); err != nil {
		return nil, err
	}
	if proc.ApparmorProfile != "" {
		if err := new(apparmor.Node).Check(proc.ApparmorProfile); err != nil {
			return nil, err
		}
	}
	l := &launch{
		args: proc.Args, env: proc.Env, cwd: path.Clean("/" + proc.Cwd), umask: -1, noNewPriv: proc.NoNewPrivileges,
		profile: proc.ApparmorProfile, terminal: proc.Terminal, lastCap: r.lastCap,
		user: passwd.User{UID: proc.User.UID, GID: proc.User.GID, Groups: proc.User.AdditionalGids},
	}
	if proc.User.Umask != nil {
		l.umask = int(*proc.User.Umask)
	}
	available := r.bounding
	if userNS {
		available = allCaps
	}
	var err error
	if l.caps, err = parseCaps(proc.Capabilities, available); err != nil {
		return nil, err
	}
	if l.rlimits, err = parseRlimits(proc.Rlimits); err != nil {
		return nil, err
	}
	l.filter, l.filterArg, err = seccomp.Compile(filter)
	return l, err
}
