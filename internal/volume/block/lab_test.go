package block

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const labBlocks = 16

func TestMain(m *testing.M) {
	regionBlocks = 4
	os.Exit(m.Run())
}

// labDisk has a volatile cache. A power cut keeps a random part of the writes that were not synced.
type labDisk struct {
	mu     sync.Mutex
	files  map[string]*labContent
	boot   int // files of an earlier boot fail
	failIn int // the number of the next call that fails; 0 for none
	random *rand.Rand
}

type labContent struct {
	cached, stored []byte
	unsynced       []labWrite
}

type labWrite struct {
	data   []byte
	offset int64
}

func (w labWrite) applyTo(to *[]byte) {
	*to = append(*to, make([]byte, max(0, int(w.offset)+len(w.data)-len(*to)))...)
	copy((*to)[w.offset:], w.data)
}

func (d *labDisk) loseCacheLocked() {
	for _, c := range d.files {
		for _, w := range c.unsynced {
			if d.random.IntN(2) == 0 {
				w.applyTo(&c.stored)
			}
		}
		c.cached, c.unsynced = slices.Clone(c.stored), nil
	}
}

type labFile struct {
	*labDisk
	name   string
	opened int
}

func (f labFile) do(op func(*labContent)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.opened != f.boot {
		return os.ErrClosed
	}
	if f.files[f.name] == nil {
		f.files[f.name] = new(labContent)
	}
	op(f.files[f.name])
	return nil
}

// change is do for a call that can fail, which also loses the cache.
func (f labFile) change(op func(*labContent)) (failure error) {
	err := f.do(func(c *labContent) {
		if f.failIn--; f.failIn == 0 {
			f.loseCacheLocked()
			f.boot++
			failure = errors.New("the disk fails")
			return
		}
		op(c)
	})
	return errors.Join(err, failure)
}

func (f labFile) ReadAt(p []byte, offset int64) (n int, err error) {
	if err = f.do(func(c *labContent) { n = copy(p, c.cached[min(int(offset), len(c.cached)):]) }); err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

func (f labFile) WriteAt(p []byte, offset int64) (int, error) {
	return len(p), f.change(func(c *labContent) {
		for part := range slices.Chunk(slices.Clone(p), Size) {
			w := labWrite{part, offset}
			w.applyTo(&c.cached)
			c.unsynced, offset = append(c.unsynced, w), offset+Size
		}
	})
}

func (f labFile) Sync() error {
	return f.change(func(c *labContent) {
		for _, w := range c.unsynced {
			w.applyTo(&c.stored)
		}
		c.unsynced = nil
	})
}

func (f labFile) Punch(offset, length int64) error {
	_, err := f.WriteAt(make([]byte, length), offset)
	return err
}

func (f labFile) Grow(size int64) error {
	return f.do(func(c *labContent) { labWrite{nil, size}.applyTo(&c.cached); labWrite{nil, size}.applyTo(&c.stored) })
}

func (labFile) Evict()       {}
func (labFile) Close() error { return nil }

// labNode is a machine. All but its atomic fields belong to the test's goroutine.
type labNode struct {
	name    string
	disk    *labDisk
	member  atomic.Pointer[Member] // nil while it is off
	stalled atomic.Bool            // its connections carry nothing
	cutOff  bool                   // from the store; it counts as dead
	stop    func() error
	killed  *atomic.Bool
	report  holdfast.VolumeCopy
}

// lab runs real members under the real planner, in a synctest bubble.
type lab struct {
	t      *testing.T
	random *rand.Rand
	nodes  []*labNode
	rv     *holdfast.ReplicatedVolume
	sent   atomic.Int64 // bytes
	mutant mutant
}

// mutant breaks the protocol.
type mutant struct {
	orders func(node string, rv *holdfast.ReplicatedVolume)
	report func(rv *holdfast.ReplicatedVolume, m *Member, c *holdfast.VolumeCopy)
}

func newLab(t *testing.T, seed uint64, copies int) *lab {
	l := &lab{t: t, random: rand.New(rand.NewPCG(seed, 0)), rv: &holdfast.ReplicatedVolume{
		Replication: holdfast.Replication{Size: labBlocks * Size},
		Database:    holdfast.Database{ID: "id", Volume: "v", Engine: holdfast.BlockEngine, Epoch: 1, Phase: holdfast.DatabaseActive, Primary: "a"},
	}}
	for i := range copies {
		n := &labNode{name: string(rune('a' + i)), disk: &labDisk{files: map[string]*labContent{}, random: rand.New(rand.NewPCG(seed, uint64(i)))}}
		l.nodes, l.rv.Members = append(l.nodes, n), append(l.rv.Members, holdfast.DatabaseMember{Node: n.name})
	}
	for _, n := range l.nodes {
		l.boot(n, "")
		t.Cleanup(func() { l.kill(n, false); n.stalled.Store(false) })
	}
	return l
}

func (l *lab) node(name string) *labNode { return l.nodes[name[0]-'a'] }

func (l *lab) boot(n *labNode, incarnation string) {
	killed := new(atomic.Bool)
	m := NewMember(Config{
		Node: n.name, Incarnation: incarnation, Changed: func() {}, Log: slog.New(slog.DiscardHandler),
		Throttle: func(ctx context.Context, _ int) error { return pause.For(ctx, 30*time.Millisecond) },
		Dial:     func(_ context.Context, to string) (net.Conn, error) { return l.dial(n, l.node(to)) },
		Open: func(name string) (File, error) {
			n.disk.mu.Lock()
			defer n.disk.mu.Unlock()
			if killed.Load() {
				return nil, os.ErrClosed
			}
			return labFile{n.disk, name, n.disk.boot}, nil
		},
	}, l.ordersFor(n))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- m.Run(ctx) }()
	n.member.Store(m)
	n.killed, n.stop = killed, sync.OnceValue(func() error { n.member.Store(nil); cancel(); return <-done })
}

func (l *lab) kill(n *labNode, power bool) {
	n.killed.Store(true)
	n.disk.mu.Lock()
	if n.disk.boot++; power {
		n.disk.loseCacheLocked()
	}
	n.disk.mu.Unlock()
	n.stop()
}

// labConn delays what is written, and fails after 3 s of silence.
type labConn struct {
	net.Conn
	lab      *lab
	from, to *labNode
}

func (c labConn) Write(p []byte) (int, error) {
	for began := time.Now(); c.from.stalled.Load() || c.to.stalled.Load(); time.Sleep(50 * time.Millisecond) {
		if time.Since(began) > 3*time.Second {
			return 0, errors.Join(os.ErrDeadlineExceeded, c.Close())
		}
	}
	time.Sleep(time.Duration(1+c.lab.sent.Add(int64(len(p)))%7) * time.Millisecond)
	return c.Conn.Write(p)
}

func (l *lab) dial(from, to *labNode) (net.Conn, error) {
	m := to.member.Load()
	if m == nil {
		return nil, errors.New("the node is off")
	}
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		if hello, err := ReadHello(far); err == nil {
			m.Serve(from.name, hello, labConn{far, l, to, from})
		}
	}()
	return labConn{near, l, from, to}, nil
}

func (l *lab) ordersFor(n *labNode) *holdfast.ReplicatedVolume {
	rv := *l.rv
	if l.mutant.orders != nil {
		l.mutant.orders(n.name, &rv)
	}
	return &rv
}

// step delivers some orders and reports, and plans once.
func (l *lab) step() {
	time.Sleep(time.Duration(10+l.random.IntN(60)) * time.Millisecond)
	in := failover.Input{Standbys: true, Durability: l.rv.Replication.Durability, Now: time.Now()}
	for _, n := range l.nodes {
		seen := failover.Member{Node: n.name, Name: n.name, Down: "the node is dead"}
		if m := n.member.Load(); m != nil && !n.cutOff {
			if l.random.IntN(3) > 0 {
				m.Order(l.ordersFor(n))
			}
			if l.random.IntN(3) > 0 {
				if n.report = m.Status(); l.mutant.report != nil {
					l.mutant.report(l.rv, m, &n.report)
				}
			}
			seen.Down, seen.Replica, seen.Status = "", n.report.Incarnation, n.report.MemberStatus
		}
		in.Members = append(in.Members, seen)
	}
	l.rv = &holdfast.ReplicatedVolume{Replication: l.rv.Replication, Database: failover.Step(l.rv.Database, in).Database}
}

// settle steps until all copies are current, and returns the primary; nil if that takes a minute.
func (l *lab) settle() *Primary {
	for began, calm := time.Now(), 0; time.Since(began) < time.Minute; calm++ {
		if l.step(); !l.rv.Open || len(l.rv.Sync) < len(l.nodes)-1 || slices.ContainsFunc(l.nodes, func(n *labNode) bool {
			st := n.member.Load().Status()
			return st.Epoch != l.rv.Epoch || st.State != holdfast.MemberPrimary && st.State != holdfast.MemberStandby
		}) {
			calm = 0
		} else if calm > 5 {
			return l.node(l.rv.Primary).member.Load().Primary()
		}
	}
	return nil
}

// image returns what a node has on its disk.
func (n *labNode) image() []byte {
	n.disk.mu.Lock()
	defer n.disk.mu.Unlock()
	return slices.Clone(n.disk.files["image"].stored)
}
