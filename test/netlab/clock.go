package netlab

import (
	"bytes"
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"
)

// ClockJumps moves a node's wall clock forward or back by 1 to 12 hours.
func ClockJumps(s *Segment, r *rand.Rand) Fault {
	n, hours := s.one(r), (1+r.IntN(12))*(2*r.IntN(2)-1)
	return Fault{
		Text: fmt.Sprintf("the clock of %s is off by %+d hours", n.Name, hours), Node: n,
		Break: func() { n.SetClock(time.Duration(hours) * time.Hour) }, Mend: func() { n.SetClock(0) },
	}
}

// SetClock makes the wall clock of the node's Holdfast processes differ from the host's by offset,
// in whole seconds. 0 restores it. Monotonic clocks, file times and containers are not affected.
// The offset survives a power cut, and reaches a new process some milliseconds after its start.
//
// Time namespaces do not cover CLOCK_REALTIME, so SetClock patches clock_gettime in each process's
// vDSO. That is implemented for amd64. On other machines it skips the test.
func (n *Node) SetClock(offset time.Duration) {
	n.T.Helper()
	v, err := hostVDSO()
	if test, ok := n.T.(interface{ Skip(...any) }); ok && errors.Is(err, errors.ErrUnsupported) {
		test.Skip(err)
	}
	if n.stopClock != nil {
		n.stopClock()
	}
	if err == nil {
		err = n.patchClocks(v, offset)
	}
	if err != nil {
		n.T.Fatalf("set the clock of %s: %v", n.Name, err)
	}
	if offset == 0 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var patching sync.WaitGroup
	patching.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			_ = n.patchClocks(v, offset) // it has worked once, and is repeated
		}
	})
	n.stopClock = func() { cancel(); patching.Wait() }
	n.T.Cleanup(n.stopClock)
}

// patchClocks applies offset to the node's processes whose arguments name its directory.
func (n *Node) patchClocks(v *vdso, offset time.Duration) (err error) {
	n.nsMu.Lock()
	first := n.init
	n.nsMu.Unlock()
	if first == nil {
		return nil
	}
	dirs, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*", first.Process.Pid))
	for _, dir := range dirs {
		ours := func() bool {
			args, _ := os.ReadFile(dir + "/cmdline") // empty if it has ended
			return bytes.Contains(args, []byte(n.Dir))
		}
		if !ours() {
			continue
		}
		if failed := v.patch(dir, offset); failed != nil && ours() {
			err = errors.Join(err, v.patch(dir, offset)) // it may have been in execve
		}
	}
	return err
}

// vdso is the kernel's vDSO, which is the same in all processes.
type vdso struct {
	image []byte
	entry int // offset of clock_gettime
}

// stubSize is the number of unused bytes that patch needs at the end of the vDSO.
const stubSize = 32

var hostVDSO = sync.OnceValues(func() (*vdso, error) {
	if runtime.GOARCH != "amd64" {
		return nil, fmt.Errorf("patch the vDSO of %s: %w", runtime.GOARCH, errors.ErrUnsupported)
	}
	mem, _, image, err := openVDSO("/proc/self")
	if err != nil {
		return nil, err
	}
	defer mem.Close()
	file, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return nil, fmt.Errorf("parse the vDSO: %w", err)
	}
	symbols, _ := file.DynamicSymbols()
	i := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == "__vdso_clock_gettime" })
	if i < 0 || !bytes.HasSuffix(image, make([]byte, stubSize)) {
		return nil, fmt.Errorf("patch a vDSO without clock_gettime or spare room: %w", errors.ErrUnsupported)
	}
	return &vdso{image, int(symbols[i].Value)}, nil
})

// openVDSO opens the memory of the process at dir, and returns its vDSO's address and contents.
func openVDSO(dir string) (mem *os.File, at int64, image []byte, err error) {
	// Open it first: after an execve the file refers to the old memory, and access fails.
	if mem, err = os.OpenFile(dir+"/mem", os.O_RDWR, 0); err != nil {
		return nil, 0, nil, err
	}
	maps, _ := os.ReadFile(dir + "/maps")
	for line := range bytes.Lines(maps) {
		var end int64
		if !bytes.HasSuffix(line, []byte("[vdso]\n")) {
			continue
		}
		if _, err = fmt.Sscanf(string(line), "%x-%x", &at, &end); err == nil {
			image = make([]byte, end-at)
			_, err = mem.ReadAt(image, at)
		}
	}
	if image == nil || err != nil {
		return nil, 0, nil, errors.Join(fmt.Errorf("read the vDSO of %s", dir), err, mem.Close())
	}
	return mem, at, image, nil
}

// patch redirects clock_gettime of the process at dir to a stub that adds offset, or restores it.
// The process is not stopped: that would be a second fault, and a thread is very unlikely to be
// within the five bytes that the jump replaces.
func (v *vdso) patch(dir string, offset time.Duration) error {
	mem, at, image, err := openVDSO(dir)
	if err != nil {
		return err
	}
	defer mem.Close()
	write := func(to int, code []byte) (err error) {
		if !bytes.HasPrefix(image[to:], code) {
			_, err = mem.WriteAt(code, at+int64(to))
		}
		return err
	}
	const jumpSize = 5
	if offset == 0 {
		return write(v.entry, v.image[v.entry:][:jumpSize])
	}
	stub := []byte{
		0xb8, 228, 0, 0, 0, // mov eax, SYS_clock_gettime
		0x0f, 0x05, // syscall
		0x85, 0xff, // test edi, edi: CLOCK_REALTIME is 0
		0x75, 7, // jnz to ret
		0x48, 0x81, 0x06, // add qword [rsi], seconds
	}
	stub = append(binary.LittleEndian.AppendUint32(stub, uint32(offset/time.Second)), 0xc3) // ret
	spare := len(v.image) - stubSize
	if err := write(spare, stub); err != nil {
		return err
	}
	return write(v.entry, binary.LittleEndian.AppendUint32([]byte{0xe9}, uint32(spare-v.entry-jumpSize)))
}
