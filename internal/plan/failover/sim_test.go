package failover_test

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/plan/failover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

var (
	seeds     = flag.Int("seeds", 1000, "number of simulated runs")
	firstSeed = flag.Uint64("seed", 1, "seed of the first run")
)

// entry is one record of a log. A promotion writes one with commit 0.
type entry struct {
	timeline uint32
	commit   int
}

// server models a member that keeps the contract of database.Engine. Nothing ever fences it.
type server struct {
	node string
	// On disk.
	log      []entry // nil: no data
	epoch    uint64
	writable bool // it would start as a primary
	oldest   int  // index of the oldest record that its agent may have

	replica  int // changes with each restart
	running  bool
	dead     bool // declared dead, whether it runs or not
	leaving  bool
	stuck    bool // it answers its agent, but completes no orders until it restarts
	sees     int  // index of the record that its agent has; goes back after a restart
	orders   database.Orders
	leading  bool
	source   *server      // it replicates from there
	timeline uint32       // of source, when it attached
	pending  map[int]bool // commits that wait for a standby
	needed   int          // length of the log when the orders took effect
	status   holdfast.MemberStatus
	reported holdfast.MemberStatus // what the store has
}

func (s *server) position() holdfast.DatabasePosition {
	return holdfast.DatabasePosition{Timeline: s.log[len(s.log)-1].timeline, Offset: uint64(len(s.log))}
}

func (s *server) has(commit int) bool {
	return slices.ContainsFunc(s.log, func(e entry) bool { return e.commit == commit })
}

// bug is a deliberate violation of the contract, which the checks must find.
type bug string

const (
	asynchronous bug = "commits do not wait for a standby"
	skippedSeal  bug = "sealed members keep replicating"
	forgetful    bug = "members obey older epochs after a restart"
	eagerConfirm bug = "the primary confirms without waiting for a standby"
)

type world struct {
	random     *rand.Rand
	bug        bug
	now        time.Time
	servers    []*server
	records    []holdfast.Database // all versions
	durability holdfast.DatabaseDurability
	stopped    bool
	wiped      bool
	lasting    bool // the run ends with operate
	single     bool // scaled to one replica

	commits int
	acked   []int
	newest  uint32 // highest timeline that has acknowledged a commit
	trace   []string
	err     error
}

func newWorld(seed uint64, b bug) *world {
	w := &world{random: rand.New(rand.NewPCG(seed, 0)), bug: b, now: time.Unix(0, 0), durability: holdfast.DurabilityRequired}
	if w.random.IntN(4) == 0 {
		w.durability = holdfast.DurabilityPreferred
	}
	db := holdfast.Database{Service: "db", Epoch: 1, Phase: holdfast.DatabaseActive, Primary: "a"}
	for i := range 2 + w.random.IntN(4) {
		w.servers = append(w.servers, &server{node: string(rune('a' + i)), running: true})
		db.Members = append(db.Members, holdfast.DatabaseMember{Node: w.servers[i].node, Slot: i + 1})
	}
	w.records = append(w.records, db)
	return w
}

func (w *world) db() holdfast.Database { return w.records[len(w.records)-1] }

func (w *world) logf(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

func (w *world) fail(format string, args ...any) { w.err = cmp.Or(w.err, fmt.Errorf(format, args...)) }

func (w *world) address(node string) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, 0, node[0] - 'a'})
}

func (w *world) plan() {
	in := failover.Input{Standbys: !w.single, Durability: w.durability, Stopped: w.stopped, Now: w.now}
	for _, s := range w.servers {
		m := failover.Member{Node: s.node, Name: s.node, Leaving: s.leaving || w.single && s.node != w.db().Primary}
		if s.dead {
			m.Down = "the node is dead"
		} else {
			m.Replica, m.Status = fmt.Sprint(s.node, s.replica), s.reported
		}
		in.Members = append(in.Members, m)
	}
	result := failover.Step(w.db(), in)
	if changed := !reflect.DeepEqual(result.Database, w.db()); changed != (len(result.Changes) > 0) {
		w.fail("changed is %v, with changes %v: %+v", changed, result.Changes, result.Database)
	}
	for _, c := range result.Changes {
		w.logf("epoch %d: %s: %s", result.Database.Epoch, c.Text, c.Reason)
	}
	if len(result.Changes) > 0 {
		w.records = append(w.records, result.Database)
	}
}

// obey makes s act on the record that its agent has.
func (w *world) obey(s *server) {
	db := w.records[s.sees]
	o := database.OrdersFor(&db, s.node, w.address(db.Primary))
	if !s.running || s.stuck || o.Epoch < s.epoch {
		return
	}
	if o.Epoch != s.orders.Epoch {
		s.needed = len(s.log)
	}
	s.epoch, s.orders = o.Epoch, o
	report := func(state holdfast.MemberState) {
		s.status = holdfast.MemberStatus{State: state, Epoch: o.Epoch, SystemID: "1"}
		if s.log != nil {
			s.status.Position = s.position()
		}
	}
	if o.Role != database.Lead {
		s.leading, s.pending = false, nil
	}
	switch {
	case o.Role == database.Lead && o.SystemID == "" && s.log == nil:
		s.log, s.writable = []entry{{timeline: 1}}, true
	case o.Role == database.Follow:
		s.writable = false
		source := w.servers[o.Source.Addr().As4()[3]]
		if source.running && source.leading && source.position().Timeline == o.Timeline && (s.source != source || s.timeline != o.Timeline) {
			s.source, s.timeline = source, o.Timeline
			if s.log == nil || len(s.log) > len(source.log) || !slices.Equal(s.log, source.log[:len(s.log)]) {
				w.logf("%s is cloned from %s", s.node, source.node)
				s.log = slices.Clone(source.log)
			}
		}
		if report(holdfast.MemberCatchingUp); s.source == source && source.leading && s.position().Timeline == o.Timeline {
			report(holdfast.MemberStandby)
		}
	case o.Role == database.Wait:
	case s.log == nil:
		report(holdfast.MemberEmpty)
	case o.Role == database.Demote:
		report(holdfast.MemberDemoted)
	case o.Role == database.Seal:
		if s.writable = false; w.bug != skippedSeal {
			s.source = nil
		}
		report(holdfast.MemberSealed)
	case !s.writable && !o.Promote:
		report(holdfast.MemberFailed)
	default:
		if !s.writable {
			w.logf("%s is promoted to timeline %d at %v", s.node, o.Timeline, s.position())
			s.log, s.writable, s.source = append(s.log, entry{timeline: o.Timeline}), true, nil
			s.needed = len(s.log)
		}
		if !s.leading {
			s.leading, s.pending = true, map[int]bool{}
		}
		if len(o.Sync) == 0 || w.bug == eagerConfirm || w.stored(s, s.needed) {
			report(holdfast.MemberPrimary)
		}
	}
}

// stored reports whether a synchronous standby of primary confirms that it has the first n entries of its log.
func (w *world) stored(primary *server, n int) bool {
	return slices.ContainsFunc(w.servers, func(s *server) bool {
		return s.running && s.source == primary && slices.Contains(primary.orders.Sync, s.node) && len(s.log) >= n && slices.Equal(s.log[:n], primary.log[:n])
	})
}

func (w *world) replicate(s *server) {
	from := s.source
	if s.running && from != nil && from.running && from.leading && len(from.log) > len(s.log) && slices.Equal(s.log, from.log[:len(s.log)]) {
		s.log = append(s.log, from.log[len(s.log)])
	}
}

// write lets a client write to s, whether or not it is routed there.
func (w *world) write(s *server) {
	if s.running && s.leading {
		w.commits++
		s.log, s.pending[w.commits] = append(s.log, entry{s.position().Timeline, w.commits}), true
	}
}

func (w *world) acknowledge(s *server) {
	for i, e := range s.log {
		if !s.running || !s.pending[e.commit] || len(s.orders.Sync) > 0 && w.bug != asynchronous && !w.stored(s, i+1) {
			continue
		}
		delete(s.pending, e.commit)
		w.logf("%s acknowledges commit %d", s.node, e.commit)
		if e.timeline < w.newest {
			w.fail("%s commits on timeline %d after a commit on timeline %d", s.node, e.timeline, w.newest)
		}
		w.acked, w.newest = append(w.acked, e.commit), e.timeline
	}
}

func (w *world) restart(s *server) {
	*s = server{
		node: s.node, log: s.log, epoch: s.epoch, writable: s.writable, replica: s.replica + 1, running: true, dead: s.dead, leaving: s.leaving,
		oldest: s.oldest, sees: max(s.oldest, s.sees-w.random.IntN(8)),
	}
	if w.bug == forgetful {
		s.epoch = 0
	}
}

func (w *world) fault(s *server) {
	switch db := w.db(); w.random.IntN(12) {
	case 0, 1:
		w.logf("%s crashes", s.node)
		s.running = false
	case 2, 3, 4:
		w.logf("%s restarts", s.node)
		w.restart(s)
	case 5, 6:
		s.dead = !s.dead
		w.logf("%s is dead: %v", s.node, s.dead)
	case 7:
		for _, s := range w.servers {
			if s.dead = false; !s.running {
				w.restart(s)
			}
		}
	case 8:
		s.leaving = !s.leaving
	case 9:
		if db.Open && db.Protected && db.Successor == "" && slices.Contains(db.Sync, s.node) {
			db.Epoch, db.Successor = db.Epoch+1, s.node
			w.records = append(w.records, db)
		}
	case 10:
		if w.random.IntN(6) == 0 && db.SystemID != "" {
			w.logf("%s loses its disk", s.node)
			w.restart(s)
			s.log, s.epoch, s.writable, s.sees, w.wiped = nil, 0, false, len(w.records)-1, true
			s.oldest = s.sees
		}
	case 11:
		if w.random.IntN(4) == 0 {
			w.logf("the service is stopped and started")
			w.stopped = true
			w.plan()
			for _, s := range w.servers {
				w.restart(s)
			}
			w.stopped = false
		}
	}
}

// step lets one part of the system make progress.
func (w *world) step(s *server, what int) {
	switch what {
	case 0:
		w.now = w.now.Add(100 * time.Millisecond)
		w.plan()
	case 1:
		s.sees = min(s.sees+1+w.random.IntN(3), len(w.records)-1)
	case 2:
		w.obey(s)
	case 3:
		if s.running {
			s.reported = s.status
		}
		if s.reported.State == holdfast.MemberFailed {
			w.plan()
			w.restart(s)
		}
	case 4, 5:
		w.replicate(s)
		w.replicate(s)
	case 6:
		w.acknowledge(s)
	case 7:
		if w.random.IntN(3) == 0 {
			w.write(s)
		}
	}
}

const stepKinds = 8

// check fails if the primary that the record names lacks an acknowledged commit.
func (w *world) check() {
	db := w.db()
	s := w.servers[db.Primary[0]-'a']
	for _, commit := range w.acked {
		if db.Phase != holdfast.DatabaseSealing && s.log != nil && !s.has(commit) {
			w.fail("primary %s lacks commit %d", s.node, commit)
		}
	}
}

func (w *world) run() error {
	var slow *server // its agent is cut off from the store
	for i := range 2500 {
		s, what := w.servers[w.random.IntN(len(w.servers))], w.random.IntN(stepKinds)
		switch {
		case i > 300 && w.random.IntN(60) == 0:
			w.fault(s)
		case w.random.IntN(150) == 0:
			slow = s
		case s != slow || what != 1:
			w.step(s, what)
		}
		if w.check(); w.err != nil {
			return w.err
		}
	}
	if w.lasting {
		return w.operate()
	}
	w.logf("all faults end")
	for _, s := range w.servers {
		if s.dead, s.leaving = false, false; !s.running {
			w.restart(s)
		}
	}
	for range 400 {
		w.round()
		w.check()
		if db := w.db(); db.Open && db.Protected && len(db.Voters) == len(w.servers)-1 {
			return w.err
		}
	}
	if !w.wiped { // a lost disk may have held the only copy
		w.fail("no recovery: %+v", w.db())
	}
	return w.err
}

// round lets each part of the system make progress, without new writes.
func (w *world) round() {
	for _, s := range w.servers {
		for what := range stepKinds - 1 {
			w.step(s, what)
		}
	}
}

// operate lets the faults last, and adds some. An operator runs the commands that the record names, which must make the database
// writable unless no copy is left.
func (w *world) operate() error {
	w.logf("the faults last")
	for _, s := range w.servers {
		switch w.random.IntN(6) {
		case 0, 1:
			s.running = false
		case 2:
			w.restart(s)
			s.stuck, s.status = true, holdfast.MemberStatus{State: holdfast.MemberStarting}
		}
		s.dead = !s.running
		w.logf("%s is dead: %v, stuck: %v", s.node, s.dead, s.stuck)
	}
	for range 4 * len(w.servers) {
		for until := w.now.Add(25 * time.Second); w.now.Before(until); w.now = w.now.Add(time.Second) {
			w.round()
		}
		switch db := w.db(); {
		case db.Open && db.Alone.IsZero():
			return w.err
		case db.SystemID == "" && w.servers[0].dead: // it was never created
			return w.err
		case len(db.Remedies) == 0 && w.now.Sub(db.Since) <= 5*time.Second: // a phase has only just begun
		case len(db.Remedies) == 0:
			return fmt.Errorf("no remedy: %+v", db)
		case !w.runCommand(db.Remedies[0].Command):
			return w.err
		}
	}
	return fmt.Errorf("the remedies lead nowhere: %+v", w.db())
}

// runCommand carries out a remedy, and reports whether this database continues.
func (w *world) runCommand(command string) bool {
	w.logf("$ %s", command)
	db := w.db()
	if slot, ok := strings.CutPrefix(command, "holdfast kill db."); ok {
		w.restart(w.servers[slot[0]-'1'])
	} else if node, ok := strings.CutPrefix(command, "holdfast db promote db --node "); ok {
		if s := w.servers[node[0]-'a']; db.Open || s.dead || !failover.CanForce(s.reported.State) {
			w.fail("%s is refused", command)
		}
		db.Forced = node
		w.records = append(w.records, db)
	} else if command == "holdfast scale db=1" {
		w.single = true
	} else {
		if command != "holdfast db restore db --key FILE" || slices.ContainsFunc(w.servers, func(s *server) bool { return !s.dead && s.log != nil }) {
			w.fail("%s gives up a running copy", command)
		}
		return false
	}
	return true
}

func TestNoAcknowledgedCommitIsLost(t *testing.T) {
	t.Parallel()
	acked, promotions := 0, uint32(0)
	for seed := *firstSeed; seed < *firstSeed+uint64(*seeds); seed++ {
		w := newWorld(seed, "")
		err := w.run()
		if err == nil && seed%3 == 0 {
			w = newWorld(seed, "")
			w.lasting = true
			err = w.run()
		}
		if err != nil {
			t.Fatalf("%s\n%v\nreplay with: go test ./internal/plan/failover -run Lost -seeds 1 -seed %d", strings.Join(w.trace[max(0, len(w.trace)-60):], "\n"), err, seed)
		}
		acked, promotions = acked+len(w.acked), promotions+w.db().Timeline-1
	}
	t.Logf("%d runs, %d promotions, %d acknowledged commits", *seeds, promotions, acked)
	if *seeds > 100 && (acked < 10**seeds || int(promotions) < *seeds) {
		t.Error("the runs do too little")
	}
}

func TestChecksFindBrokenEngines(t *testing.T) {
	for _, b := range []bug{asynchronous, skippedSeal, forgetful, eagerConfirm} {
		t.Run(string(b), func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(20000) {
				if err := newWorld(seed, b).run(); err != nil && strings.Contains(err.Error(), "commit") && !strings.HasPrefix(err.Error(), "no recovery") {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no run failed")
		})
	}
}
