package block

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

var seeds = flag.Int("seeds", 40, "number of seeds of TestNoFlushIsLost")

// fileSystem is the user of a device, from one mount until its first error. It writes numbers into blocks.
type fileSystem struct {
	*history
	device  *Primary
	current [labBlocks]uint64
}

// history knows which contents a power cut could leave.
type history struct {
	mu       sync.Mutex
	allowed  [labBlocks][]uint64 // the last flushed value, and all later ones
	last     uint64
	latest   *fileSystem
	problems []error
	done     atomic.Bool
}

// mount checks what the device has.
func (h *history) mount(device *Primary) *fileSystem {
	fs, data := &fileSystem{history: h, device: device}, make([]byte, labBlocks*Size)
	err := device.Read(data, 0)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		select {
		case <-device.Done():
		default:
			h.problems = append(h.problems, err)
		}
		return fs
	}
	for i := range fs.current {
		if fs.current[i] = le.Uint64(data[i*Size:]); h.latest != nil && !slices.Contains(h.allowed[i], fs.current[i]) {
			h.problems = append(h.problems, fmt.Errorf("block %d has %d, want one of %v", i, fs.current[i], h.allowed[i]))
		}
		h.allowed[i] = append(h.allowed[i], fs.current[i])
	}
	h.latest = fs
	return fs
}

func (fs *fileSystem) use(random *rand.Rand) {
	data := make([]byte, Size)
	for err := error(nil); err == nil && !fs.done.Load(); time.Sleep(time.Duration(random.IntN(60)) * time.Millisecond) {
		at, kind := random.Int64N(labBlocks), random.IntN(8)
		fs.mu.Lock()
		fs.last++
		fs.current[at] = fs.last * uint64(min(kind, 1))
		replaced := fs.latest != fs
		if !replaced {
			fs.allowed[at] = append(fs.allowed[at], fs.current[at])
		}
		fs.mu.Unlock()
		if le.PutUint64(data, fs.current[at]); kind == 0 {
			err = fs.device.Discard(at*Size, Size)
		} else {
			err = fs.device.Write(data, at*Size)
		}
		if err != nil || kind > 3 || fs.device.Flush() != nil {
			continue
		}
		fs.mu.Lock()
		if replaced {
			fs.problems = append(fs.problems, errors.New("a second writer has flushed"))
		}
		for i, value := range fs.current {
			if fs.latest == fs {
				fs.allowed[i] = []uint64{value}
			}
		}
		fs.mu.Unlock()
	}
}

// fault breaks or mends one thing. Any number of faults can overlap.
func (l *lab) fault() {
	n := l.nodes[l.random.IntN(len(l.nodes))]
	if l.random.IntN(4) == 0 {
		n = l.node(l.rv.Primary)
	}
	switch m, kind := n.member.Load(), l.random.IntN(12); {
	case m == nil || n.cutOff || n.stalled.Load() && kind > 3:
		l.mend(n)
	case kind < 2:
		l.kill(n, kind == 0)
	case kind < 4:
		n.cutOff = true
	case kind < 7:
		n.stalled.Store(true)
	case kind == 7:
		n.disk.mu.Lock()
		n.disk.failIn = 1 + l.random.IntN(30)
		n.disk.mu.Unlock()
	case kind == 8:
		for _, n := range l.nodes {
			l.kill(n, true)
		}
		fallthrough
	case kind == 9:
		for _, n := range l.nodes {
			l.mend(n)
		}
	case kind == 10 && l.rv.Open:
		l.rv.Successor = n.name
	case n.stop() == nil: // an upgrade
		l.boot(n, m.Status().Incarnation)
	}
}

func (l *lab) mend(n *labNode) {
	n.stalled.Store(false)
	if n.cutOff = false; n.member.Load() == nil {
		l.boot(n, "")
	}
}

// simulate runs random faults. The seed fixes them, but not the order of goroutines within an instant.
func simulate(t *testing.T, seed uint64, broken mutant) (safety, liveness error) {
	inLab(t, seed, 2+int(seed%4+1)/2, func(l *lab) {
		if l.mutant = broken; seed%3 == 0 {
			l.rv.Replication.Durability = holdfast.DurabilityPreferred
		}
		var users sync.WaitGroup
		var mounted *Primary
		h := new(history)
		defer func() { safety = errors.Join(h.problems...) }()
		for range 400 {
			if l.step(); l.random.IntN(10) == 0 {
				l.fault()
			}
			if m := l.node(l.rv.Primary).member.Load(); m != nil && l.rv.Open && m.Status().State == holdfast.MemberPrimary {
				if device := m.Primary(); device != nil && device != mounted {
					fs, random := h.mount(device), rand.New(rand.NewPCG(seed, l.random.Uint64()))
					users.Go(func() { fs.use(random) })
					mounted = device
				}
			}
		}
		h.done.Store(true)
		for _, n := range l.nodes {
			l.mend(n)
			n.disk.mu.Lock()
			n.disk.failIn = 0
			n.disk.mu.Unlock()
		}
		device := l.settle()
		if device == nil {
			liveness = fmt.Errorf("no recovery: %+v", l.rv.Database)
			return
		}
		users.Wait()
		h.mount(device)
		liveness = errors.Join(device.Flush(), l.compareCopies())
	})
	return safety, liveness
}

func inLab(t *testing.T, seed uint64, copies int, f func(*lab)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(5 * time.Second) }) // for writes in transit
		f(newLab(t, seed, copies))
	})
}

func (l *lab) compareCopies() error {
	time.Sleep(time.Second)
	for _, n := range l.nodes {
		if !bytes.Equal(n.image(), l.nodes[0].image()) {
			return errors.New("the copies on a and " + n.name + " differ")
		}
	}
	return nil
}

func TestNoFlushIsLost(t *testing.T) {
	for seed := range uint64(*seeds) {
		if err := errors.Join(simulate(t, seed, mutant{})); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

func TestSimulationCatchesMutants(t *testing.T) {
	for name, broken := range map[string]mutant{
		"early acknowledgment": {orders: func(_ string, rv *holdfast.ReplicatedVolume) { rv.Sync = nil }},
		"stale copy promoted":  {report: func(_ *holdfast.ReplicatedVolume, _ *Member, c *holdfast.VolumeCopy) { c.Position.Offset = 0 }},
		"no fencing": { // members report their true positions, but keep replicating
			orders: func(_ string, rv *holdfast.ReplicatedVolume) {
				if rv.Phase == holdfast.DatabaseSealing {
					rv.Phase = holdfast.DatabaseActive
				}
			},
			report: func(rv *holdfast.ReplicatedVolume, m *Member, c *holdfast.VolumeCopy) {
				m.mu.Lock()
				defer m.mu.Unlock()
				if rv.Phase == holdfast.DatabaseSealing && m.disk != nil && !m.emptyLocked() {
					c.State, c.Position = holdfast.MemberSealed, m.disk.Position
				}
			},
		},
	} {
		for seed := uint64(0); ; seed++ {
			if lost, _ := simulate(t, seed, broken); lost != nil {
				t.Logf("%s: caught by seed %d", name, seed)
				break
			} else if seed == 2000 {
				t.Fatalf("%s: not caught", name)
			}
		}
	}
}

// filled returns the primary of a lab whose blocks all have data and are clean.
func (l *lab) filled() (*Primary, []byte) {
	device, data := l.settle(), bytes.Repeat([]byte("holdfast"), labBlocks*Size/8)
	l.must(device.Write(data, 0), device.Flush())
	time.Sleep(3 * upkeepEvery)
	return device, data
}

func (l *lab) must(errs ...error) {
	l.t.Helper()
	if err := errors.Join(errs...); err != nil {
		l.t.Fatal(err)
	}
}

func TestSilentStandbyIsLeftBehindAndGetsOnlyTheChanges(t *testing.T) {
	inLab(t, 1, 3, func(l *lab) {
		device, _ := l.filled()
		l.node("c").stalled.Store(true)
		began := time.Now()
		if l.must(device.Write(bytes.Repeat([]byte{1}, Size), Size), device.Flush()); time.Since(began) > 500*time.Millisecond {
			l.t.Errorf("the flush took %v of simulated time", time.Since(began))
		}
		l.kill(l.node("c"), true)
		time.Sleep(time.Minute)
		l.sent.Store(0)
		l.mend(l.node("c"))
		l.settle()
		if l.must(l.compareCopies()); l.sent.Load() > 2*Size {
			l.t.Errorf("%d bytes were sent for one block", l.sent.Load())
		}
	})
}

func (n *labNode) corrupt(block int) {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	c := n.disk.files["image"]
	c.stored[block*Size]++
	c.cached[block*Size]++
}

func TestCorruptBlocksAreRepairedOrReported(t *testing.T) {
	inLab(t, 1, 3, func(l *lab) {
		device, want := l.filled()
		got := make([]byte, len(want))
		l.node("a").corrupt(1)
		if l.must(device.Read(got, 0)); !bytes.Equal(got, want) {
			l.t.Error("a read returned corrupt data")
		}
		l.node("a").corrupt(5)
		l.node("b").corrupt(5)
		l.node("c").corrupt(9)
		time.Sleep(2 * time.Minute)
		for _, n := range l.nodes {
			if st := n.member.Load().Status(); !bytes.Equal(n.image(), want) || st.Repaired == 0 || st.Scrubbed.IsZero() || st.Warning != "" {
				l.t.Errorf("the scrub has not repaired %+v", st)
			}
		}
		for _, n := range l.nodes {
			n.corrupt(2)
		}
		if err := device.Read(got, 0); err == nil || l.node("a").member.Load().Status().Warning == "" {
			l.t.Errorf("a block that is corrupt everywhere is not reported: %v", err)
		}
	})
}

func TestLostChecksumsDoNotEraseOtherCopies(t *testing.T) {
	inLab(t, 1, 2, func(l *lab) {
		device, want := l.filled()
		labFile{labDisk: l.node("a").disk, name: "sums"}.Punch(0, labBlocks*sumSize)
		l.must(device.Write(want[:Size], 0), device.Flush())
		l.kill(l.node("b"), true)
		l.mend(l.node("b"))
		got := make([]byte, len(want))
		if l.must(l.settle().Read(got, 0)); !bytes.Equal(got, want) || !bytes.Equal(l.node("b").image(), want) {
			l.t.Error("blocks were taken for holes")
		}
	})
}

func TestOnlyThePrimaryMayWrite(t *testing.T) {
	inLab(t, 1, 3, func(l *lab) {
		l.filled()
		conn, _ := l.dial(l.node("c"), l.node("b"))
		conn.Write(withBody(opHello, int64(l.rv.Timeline), int64(l.rv.Epoch), []byte(l.rv.ID)))
		if reply, err := readMessage(conn, nil); err == nil {
			l.t.Errorf("a standby got a reply of type %d from another", reply.op())
		}
	})
}

// FuzzMessages gives a stream to both ends of a connection.
func FuzzMessages(f *testing.F) {
	for o := range opFetch + 1 {
		f.Add(slices.Concat[[]byte](newMessage(o, 1, 1, 0), newWrite(0, 1), newMessage(opSums, 0, 0, int(regionBlocks*sumSize))))
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		inLab(t, 1, 2, func(l *lab) {
			primary, m := l.settle(), l.node("b").member.Load()
			synctest.Wait()
			s, u := primary.standbys["b"], m.upstream
			for r := bytes.NewReader(stream); ; {
				msg, err := readMessage(r, nil)
				if err != nil || msg.op() == opWrite && msg.at() > 1000 { // the lab's files are not sparse
					return
				}
				m.apply(u, msg)
				primary.with(s, func() error { return primary.receiveLocked(s, msg) })
			}
		})
	})
}
