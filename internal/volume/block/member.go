package block

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Member.
type Config struct {
	Node string
	// Incarnation continues that of a predecessor whose Run has returned nil. With "", a new one starts.
	Incarnation string
	Open        func(name string) (File, error) // see Dir
	// Dial connects to another node, which passes the connection to its member's Serve. A connection must fail if its peer is silent.
	Dial func(ctx context.Context, node string) (net.Conn, error)
	// Throttle waits until resynchronization or scrubbing may process that many bytes, at most MaxIO.
	Throttle func(ctx context.Context, bytes int) error
	Changed  func() // called when Status has changed in more than its progress; must not block
	Log      *slog.Logger
}

const (
	// upkeepEvery is the interval for cleaning idle regions, repeating repairs and finding stuck standbys.
	upkeepEvery = 5 * time.Second
	reopenAfter = time.Second // after a failure of the copy
)

// Member keeps one copy of a volume in the role that the volume's record gives it. It is safe for concurrent use.
type Member struct {
	cfg     Config
	ordered atomic.Pointer[holdfast.ReplicatedVolume]
	status  atomic.Pointer[holdfast.VolumeCopy]
	wake    chan struct{}
	started chan struct{} // closed when Run has tried its first orders
	tasks   sync.WaitGroup

	mu          sync.Mutex // held during I/O on the copy, but never on the network
	progress    *sync.Cond // signals every change that a primary's requests wait for
	orders      *holdfast.ReplicatedVolume
	incarnation string
	disk        *diskCopy // nil until it is open, and after a failure
	failure     error
	primary     *Primary  // nil unless it is the primary
	upstream    *upstream // nil unless it is a connected standby
	corrupt     map[int64]bool
	repaired    int64
}

// NewMember returns a member with its first orders. It does nothing until Run.
func NewMember(cfg Config, rv *holdfast.ReplicatedVolume) *Member {
	m := &Member{cfg: cfg, orders: rv, incarnation: cmp.Or(cfg.Incarnation, rand.Text()), wake: make(chan struct{}, 1), corrupt: map[int64]bool{}}
	m.progress, m.started = sync.NewCond(&m.mu), make(chan struct{})
	m.ordered.Store(rv)
	m.publishLocked()
	return m
}

// Order gives the member the volume's current record. It does not block.
func (m *Member) Order(rv *holdfast.ReplicatedVolume) {
	m.ordered.Store(rv)
	signal(m.wake)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Status returns the member's report, without Mount. It does not block.
func (m *Member) Status() holdfast.VolumeCopy { return *m.status.Load() }

// Primary returns the device, or nil unless the member is the primary. It waits for Run to open the copy.
func (m *Member) Primary() *Primary {
	<-m.started
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.primary
}

// Fail closes the copy, which fails all I/O, and opens it again in a new incarnation.
func (m *Member) Fail(why error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	_ = m.checkLocked(why)
}

// Run follows the orders until ctx is done. It returns nil if all writes to the copy are then on its disk.
func (m *Member) Run(ctx context.Context) error {
	defer m.tasks.Wait()
	m.tasks.Go(func() { m.keepUp(ctx) })
	m.tasks.Go(func() { m.scrubWhenDue(ctx) })
	var reopen <-chan time.Time
	for start := sync.OnceFunc(func() { close(m.started) }); ; {
		m.mu.Lock()
		if m.disk == nil && reopen == nil {
			m.openLocked()
			reopen = time.After(reopenAfter)
		}
		if m.disk != nil {
			_ = m.checkLocked(m.obeyLocked(ctx, m.ordered.Load()))
		}
		m.publishLocked()
		m.mu.Unlock()
		start()
		select {
		case <-m.wake:
		case <-reopen:
			reopen = nil
		case <-ctx.Done():
			return m.close()
		}
	}
}

func (m *Member) openLocked() {
	if m.failure != nil {
		m.incarnation = rand.Text()
	}
	m.disk, m.failure = openCopy(m.cfg.Open, m.orders.ID)
}

func (m *Member) close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stopLeadingLocked()
	m.stopFollowingLocked()
	c := m.disk
	if m.disk = nil; c == nil {
		return m.failure
	}
	defer c.close()
	c.idleRegions()
	if err := c.sync(c.image, c.sums); err != nil {
		return err
	}
	return c.markClean(c.idleRegions())
}

// checkLocked returns err, the result of I/O on the copy. If it is not nil, the copy has failed.
func (m *Member) checkLocked(err error) error {
	if err == nil || m.disk == nil {
		return err
	}
	m.cfg.Log.Error("close the copy of a volume", "volume", m.orders.Volume, "err", err)
	m.stopLeadingLocked()
	m.stopFollowingLocked()
	m.disk.close()
	m.disk, m.failure = nil, err
	m.publishLocked()
	signal(m.wake)
	return err
}

// obeyLocked puts rv into effect, unless it is outdated.
func (m *Member) obeyLocked(ctx context.Context, rv *holdfast.ReplicatedVolume) error {
	if rv.Epoch < max(m.orders.Epoch, m.disk.Sealed) {
		return nil
	}
	m.orders = rv
	if u := m.upstream; u != nil && !m.followsLocked(u.node, u.timeline) {
		m.stopFollowingLocked()
	}
	timeline := max(rv.Timeline, 1)
	leads := rv.Primary == m.cfg.Node && (rv.Phase == holdfast.DatabaseActive || rv.Phase == holdfast.DatabasePromoting) && !m.emptyLocked()
	if !leads || m.disk.Position.Timeline != timeline {
		m.stopLeadingLocked()
	}
	if rv.Phase == holdfast.DatabaseSealing {
		return m.disk.save(func(s *state) { s.Sealed = rv.Epoch })
	}
	if err := m.disk.image.Grow(rv.Replication.Size); err != nil { // for tools that read the image
		return err
	}
	if leads && m.primary == nil && rv.Replica == m.incarnation && m.disk.Position.Timeline <= timeline {
		if err := m.disk.advance(holdfast.DatabasePosition{Timeline: timeline, Offset: m.disk.Position.Offset + 1}); err != nil {
			return err
		}
		m.primary = newPrimary(m)
	}
	if m.primary != nil {
		m.primary.reconfigureLocked(ctx)
	}
	return nil
}

// emptyLocked reports whether the volume exists and the copy has never had all of it.
func (m *Member) emptyLocked() bool { return m.orders.SystemID != "" && m.disk.Position.Timeline == 0 }

func (m *Member) stateLocked() holdfast.MemberState {
	switch rv, own := m.orders, m.orders.Primary == m.cfg.Node; {
	case m.failure != nil:
		return holdfast.MemberFailed
	case m.disk == nil || rv.Epoch < m.disk.Sealed:
	case m.primary != nil && m.primary.confirmed == rv.Epoch:
		return holdfast.MemberPrimary
	case m.upstream != nil && m.upstream.current:
		return holdfast.MemberStandby
	case m.upstream != nil && m.emptyLocked():
		return holdfast.MemberCloning
	case m.emptyLocked():
		return holdfast.MemberEmpty
	case rv.Phase == holdfast.DatabaseSealing && m.disk.Sealed == rv.Epoch:
		return holdfast.MemberSealed
	case rv.Phase == holdfast.DatabaseDemoting && own:
		return holdfast.MemberDemoted
	case !own:
		return holdfast.MemberCatchingUp
	}
	return holdfast.MemberStarting
}

// publishLocked updates Status.
func (m *Member) publishLocked() {
	st := holdfast.VolumeCopy{Volume: m.orders.Volume, ID: m.orders.ID, Node: m.cfg.Node, Incarnation: m.incarnation, Repaired: m.repaired}
	st.State, st.Epoch = m.stateLocked(), m.orders.Epoch
	if m.failure != nil {
		st.Detail = m.failure.Error()
	}
	if c := m.disk; c != nil {
		st.Epoch, st.Partial, st.Position.Timeline = max(st.Epoch, c.Sealed), c.Partial, c.Position.Timeline
		if st.State == holdfast.MemberSealed {
			st.Position = c.Position
		}
		if c.Scrubbed != 0 {
			st.Scrubbed = time.Unix(c.Scrubbed, 0).UTC()
		}
	}
	if len(m.corrupt) > 0 {
		st.Warning = fmt.Sprintf("%d blocks are corrupt, and no other copy has supplied them yet", len(m.corrupt))
	}
	if m.primary != nil {
		st.SystemID = m.orders.ID
		st.Lag, st.Detail = m.primary.lagLocked()
	}
	if was := m.status.Swap(&st); was != nil && !reflect.DeepEqual(withoutProgress(*was), withoutProgress(st)) {
		m.cfg.Changed()
	}
}

func withoutProgress(st holdfast.VolumeCopy) holdfast.VolumeCopy {
	lag := map[string]int64{}
	for node, bytes := range st.Lag {
		lag[node] = min(bytes, 1)
	}
	st.Lag, st.Warning, st.Repaired = lag, "", 0
	return st
}
