// Package failover decides which member of a replicated database is the primary. A replicated volume counts as a database whose
// commits are flushes. The package is pure, knows no database engine, and imports only package holdfast.
//
// # Safety
//
// No acknowledged commit is lost, and two primaries never both commit. Neither property depends on clocks or on stopping
// the old primary:
//
//  1. A primary acknowledges a commit only after a member of Sync has stored it.
//  2. Voters contains every Sync that may be in effect. A standby is added to Voters before the primary learns of it. It is
//     removed only after the primary confirms that the new Sync is in effect and that one of its members has the whole log.
//  3. A sealed member has stopped replicating and writing, and never obeys an older epoch. So once all voters are sealed,
//     or the old primary itself is, the old primary can acknowledge nothing more.
//  4. The sealed member with the highest log position is promoted, on a timeline that no other promotion has used. As in
//     Raft, that log contains all acknowledged commits. Floor covers a second failure before any voter has caught up with
//     the new primary.
//
// While Sync is empty the database is not Protected, and only the old primary or an operator can resolve a failure.
package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Member is what the planner observes of one member.
type Member struct {
	Node string
	Name string // of the node, for messages
	// Replica is the replica that runs the member. It is "" if there is none, or its node is dead.
	Replica     string
	Down        string   // why the member cannot run, such as "node b is dead"; "" if it runs or is about to
	Stopping    bool     // Replica is being stopped
	Leaving     bool     // the member is to be removed
	Drained     bool     // its node is drained, so it should not be the primary
	Outdated    bool     // Replica is to be replaced by an update
	Unreachable []string // the other members' nodes that Node cannot reach
	Status      holdfast.MemberStatus
	// Partial means that its data is being overwritten in place with the primary's, while its position is still the old one.
	Partial bool
}

// Input is the observed state of a database.
type Input struct {
	Members    []Member
	Standbys   bool // the database is meant to have a standby
	Durability holdfast.DatabaseDurability
	Stopped    bool // the service is stopped or being removed
	Updating   bool // an update may replace an outdated primary now
	Now        time.Time
}

// Change describes one transition for users.
type Change struct {
	Event  holdfast.EventType // "" for bookkeeping
	Text   string
	Reason string
}

// Result is the outcome of Step.
type Result struct {
	Database holdfast.Database
	Changes  []Change  // empty if Database is unchanged
	Wake     time.Time // when to step again if nothing changes; zero for never
}

const (
	// demoteTimeout limits the old primary's shutdown in a switchover. After it, the switchover continues as a failover.
	demoteTimeout = 15 * time.Second
	// sealPatience is how long a sealed former primary waits for the running voters, in case its disk lost commits.
	sealPatience = 5 * time.Second
	// preferredGrace is how long commits wait for a standby under DurabilityPreferred.
	preferredGrace = 3 * time.Second
)

// epochLimit bounds the epochs that are adopted from members. A status comes from inside a container, and must not make the epoch
// overflow. The record's own epoch may pass the limit.
const epochLimit = 1 << 53

// Step advances db by at most one phase. It does not modify its arguments.
func Step(db holdfast.Database, in Input) Result {
	s := &stepper{Result: Result{Database: db}, in: in}
	s.db = &s.Database
	if db.Forced != "" && (in.Stopped || !s.member(db.Forced).canSeal()) { // the operator decided for the situation then
		s.db.Forced = ""
		s.change(holdfast.DatabaseUnavailable, "the chosen member is not running", "cancel the forced promotion of %s", s.subject())
	}
	s.in.Members = slices.Clone(in.Members)
	for i, m := range in.Members {
		if at := m.Status.Position; m.Partial && at.Timeline < db.Timeline && at.Compare(db.Floor) > 0 { // it mixes two histories
			s.in.Members[i].Status.Position = holdfast.DatabasePosition{}
		}
		if m.Status.Epoch > s.db.Epoch && m.Status.Epoch < epochLimit { // it would ignore all orders
			s.db.Epoch = m.Status.Epoch + 1
			s.change("", "node "+m.Name+" has seen a later one", "advance the epoch of %s", s.subject())
		}
	}
	switch {
	case in.Stopped:
		s.stop()
	case db.Phase == holdfast.DatabaseSealing:
		s.elect()
	case db.Phase == holdfast.DatabaseDemoting:
		s.awaitDemotion()
	case db.Primary != "":
		s.lead()
	}
	s.assess()
	return s.Result
}

// skippedTimelines is how many timelines the first promotion after Reset leaves to promotions that the record has forgotten. Each
// costs PostgreSQL a file.
const skippedTimelines = 100

// Reset returns db as it must be after the cluster state was restored from an older copy. epoch must be higher than any that was
// used since. Any member may have become the primary meanwhile, so all of them must be sealed.
func Reset(db holdfast.Database, epoch uint64, now time.Time) holdfast.Database {
	if db.Epoch = epoch; db.SystemID == "" {
		return db
	}
	// PostgreSQL's driver compares the histories of timelines with the same number. The other engines have only the number, so
	// each restore of the same copy gets its own.
	if db.Engine != holdfast.Postgres && !db.Since.IsZero() {
		db.Timeline += uint32(max(now.Sub(db.Since), 0) / (10 * time.Second))
	}
	db.Risk, db.Remedies = "", nil
	db.Phase, db.Since, db.Reason = holdfast.DatabaseSealing, now, "the cluster state was restored"
	db.Primary, db.Replica, db.Open, db.Successor, db.Forced, db.Protected = "", "", false, "", "", true
	for _, m := range db.Members {
		db.Voters = union(db.Voters, []string{m.Node})
	}
	return db
}

type stepper struct {
	Result
	db *holdfast.Database
	in Input
}

func (s *stepper) change(event holdfast.EventType, reason, format string, args ...any) {
	s.Changes = append(s.Changes, Change{Event: event, Text: fmt.Sprintf(format, args...), Reason: reason})
}

// subject names the database in messages.
func (s *stepper) subject() string {
	if s.db.Engine == holdfast.BlockEngine {
		return "volume " + s.db.Volume
	}
	return "database " + s.db.Service
}

// member returns the member on node. A voter may have been removed from the members.
func (s *stepper) member(node string) Member {
	if i := slices.IndexFunc(s.in.Members, func(m Member) bool { return m.Node == node }); i >= 0 {
		return s.in.Members[i]
	}
	return Member{Node: node, Name: node, Down: "it is no longer a member"}
}

func (s *stepper) names(nodes []string) string {
	names := make([]string, len(nodes))
	for i, node := range nodes {
		names[i] = s.member(node).Name
	}
	return strings.Join(names, ", ")
}

// reached reports whether m is in state as a result of the current epoch's orders.
func (s *stepper) reached(m Member, state holdfast.MemberState) bool {
	return m.Replica != "" && m.Status.State == state && m.Status.Epoch == s.db.Epoch
}

// due reports whether t has passed, and otherwise asks to be woken then.
func (s *stepper) due(t time.Time) bool {
	if !t.After(s.in.Now) {
		return true
	}
	if s.Wake.IsZero() || t.Before(s.Wake) {
		s.Wake = t
	}
	return false
}

// enter starts a phase in a new epoch. Clients wait until a primary has confirmed it.
func (s *stepper) enter(phase holdfast.DatabasePhase, reason string) {
	db := s.db
	db.Epoch++
	db.Phase, db.Since, db.Reason, db.Open, db.Alone = phase, s.in.Now, reason, false, time.Time{}
}

// explain records why clients are not served.
func (s *stepper) explain(event holdfast.EventType, reason string) {
	if s.db.Reason != reason {
		s.db.Reason = reason
		s.change(event, reason, "%s is unavailable", s.subject())
	}
}

// stop prepares for all replicas to stop. The primary later restarts in place, unless a promotion was in progress.
func (s *stepper) stop() {
	switch db := s.db; {
	case db.Phase == holdfast.DatabasePromoting || db.Phase == holdfast.DatabaseDemoting:
		s.enter(holdfast.DatabaseSealing, "the service was stopped while its primary changed")
		db.Replica, db.Successor = "", ""
		s.change("", db.Reason, "seal the members of %s", s.subject())
	case db.Replica != "":
		db.Replica, db.Open, db.Successor, db.Alone, db.Reason = "", false, "", time.Time{}, "the service is stopped"
		s.change("", db.Reason, "close %s", s.subject())
	}
}

// lead handles the phases that have a primary.
func (s *stepper) lead() {
	db, primary := s.db, s.member(s.db.Primary)
	why := s.failure(primary)
	switch {
	case db.Forced != "":
		s.seal("an operator forced a failover")
		return
	case why != "" && (db.Protected || db.Phase == holdfast.DatabasePromoting):
		s.seal(why)
		return
	case why != "":
		db.Replica, db.Open = "", false
		s.explain(holdfast.DatabaseUnavailable, why+", and no standby is known to have all commits")
		return
	case primary.Stopping && db.Open && db.Protected:
		s.demote("the primary's replica is stopping")
		return
	case primary.Replica == "" || primary.Stopping:
		return
	case s.reached(primary, holdfast.MemberSealed):
		s.seal("the primary on node " + primary.Name + " needs a new timeline")
		return
	case db.Replica == "":
		db.Replica, db.Reason = primary.Replica, "the primary is starting"
		s.change("", "", "run the primary of %s in replica %s", s.subject(), db.Replica)
	}
	if port := primary.Status.Port; port != 0 && port != db.Port {
		db.Port = port
		s.change("", "", "replicate %s from port %d", s.subject(), port)
	}
	confirmed := s.reached(primary, holdfast.MemberPrimary)
	if confirmed {
		s.confirm(primary.Status)
	}
	if !s.chooseSync() && confirmed {
		s.switchOver(primary)
	}
}

// failure returns why the primary cannot serve, or "".
func (s *stepper) failure(primary Member) string {
	on := "the primary on node " + primary.Name
	switch state := primary.Status.State; {
	case primary.Down != "":
		return on + " is down (" + primary.Down + ")"
	case s.db.Replica != "" && s.db.Replica != primary.Replica, state == holdfast.MemberFailed:
		return on + " has exited"
	case state == holdfast.MemberEmpty:
		return on + " has no data"
	case state == holdfast.MemberUnresponsive:
		return on + " does not respond"
	}
	return ""
}

// confirm records that the primary has put the current Sync into effect, and routes clients to it.
func (s *stepper) confirm(st holdfast.MemberStatus) {
	db := s.db
	if db.SystemID == "" {
		db.SystemID, db.Version, db.Timeline = st.SystemID, st.Version, st.Position.Timeline
		db.Epoch++ // the standbys can follow now
	}
	if !db.Open {
		why := "it has started"
		if db.Phase == holdfast.DatabasePromoting {
			why, db.Phase, db.Since = fmt.Sprintf("promoted to timeline %d", db.Timeline), holdfast.DatabaseActive, s.in.Now
		}
		db.Open, db.Reason = true, ""
		s.change(holdfast.DatabaseOpened, why, "the primary of %s is on node %s", s.subject(), s.member(db.Primary).Name)
	}
	if protected := len(db.Sync) > 0; protected != db.Protected || !slices.Equal(db.Voters, db.Sync) {
		var event holdfast.EventType
		if protected && !db.Protected {
			event = holdfast.DatabaseProtected
		}
		db.Voters, db.Protected = db.Sync, protected
		s.change(event, "synchronous standbys: "+cmp.Or(s.names(db.Sync), "none"), "%s stores each commit on %d nodes", s.subject(), 1+min(len(db.Sync), 1))
	}
}

// follows reports whether m is a standby that is caught up.
func (s *stepper) follows(m Member) bool {
	return m.Status.State == holdfast.MemberStandby && m.Status.Position.Timeline == s.db.Timeline && m.Node != s.db.Primary && m.Replica != ""
}

// streaming returns the standbys that are caught up, either staying or leaving, and either at risk or not.
func (s *stepper) streaming(leaving, atRisk bool) (nodes []string) {
	for _, m := range s.in.Members {
		if s.follows(m) && m.Leaving == leaving && (m.Status.Risk != "") == atRisk && !m.Stopping {
			nodes = append(nodes, m.Node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// chooseSync makes the streaming standbys the synchronous ones, and reports whether that started a new epoch. A failover needs
// all of them, so one that is at risk is chosen only if commits would otherwise wait.
func (s *stepper) chooseSync() bool {
	db, why := s.db, "these standbys are streaming"
	var want []string
	for _, atRisk := range []bool{false, true} {
		if len(want) == 0 {
			want = s.streaming(false, atRisk)
		}
		if len(want) == 0 && s.in.Standbys { // until its replacement has caught up
			want = s.streaming(true, atRisk)
		}
	}
	if len(want) > 0 && !db.Alone.IsZero() {
		db.Alone = time.Time{}
		s.change("", "", "%s has a standby again", s.subject())
	}
	switch {
	case len(want) > 0 && !db.Open: // the others are probably about to connect
		want = union(want, db.Sync)
	case len(want) > 0, len(db.Sync) == 0:
	case !s.in.Standbys:
		why = "it is scaled to one replica"
	case !db.Protected:
		why = "its first standby is gone"
	case s.giveUpOnStandbys():
		why = "no standby is available, and durability is preferred"
	default:
		want = db.Sync
	}
	if slices.Equal(want, db.Sync) {
		return false
	}
	db.Epoch++
	db.Sync, db.Voters = want, union(db.Voters, want)
	if len(want) == 0 && db.Protected {
		db.Protected, db.Alone = false, time.Time{}
		s.change(holdfast.DatabaseUnprotected, why, "%s stores commits on one node only, and cannot fail over", s.subject())
	} else {
		s.change("", why, "set the synchronous standbys of %s to [%s]", s.subject(), s.names(want))
	}
	return true
}

// giveUpOnStandbys notes that the primary has no standby, and reports whether commits should continue without one.
func (s *stepper) giveUpOnStandbys() bool {
	db := s.db
	if db.Alone.IsZero() {
		var event holdfast.EventType
		if db.Open {
			event = holdfast.DatabaseBlocked
		}
		db.Alone = s.in.Now
		s.change(event, "no standby is streaming", "commits on %s wait for a standby", s.subject())
	}
	return s.in.Durability == holdfast.DurabilityPreferred && s.due(db.Alone.Add(preferredGrace))
}

// switchOver moves the primary if an operator, a drain or an update asks for it. It first announces the successor in a new
// epoch, which makes the primary write a checkpoint while it still serves.
func (s *stepper) switchOver(primary Member) {
	db, ready := s.db, s.streaming(false, false)
	switch {
	case db.Successor != "" && slices.Contains(ready, db.Successor) && db.Protected:
		s.demote("switchover to node " + s.member(db.Successor).Name)
	case db.Successor != "":
		s.change(holdfast.DatabaseSwitchover, "node "+s.member(db.Successor).Name+" is no longer a synchronous standby", "cancel the switchover of %s", s.subject())
		db.Successor = ""
	case !db.Protected:
	case primary.Leaving:
		s.announce(ready, "its primary must leave node "+primary.Name)
	case primary.Status.Risk != "" && (len(ready) > 1 || s.in.Durability == holdfast.DurabilityPreferred): // the successor must not depend on it
		s.announce(ready, "the primary on node "+primary.Name+" reports: "+primary.Status.Risk)
	case primary.Drained:
		s.announce(slices.DeleteFunc(ready, func(node string) bool { return s.member(node).Drained }), "node "+primary.Name+" is drained")
	case primary.Outdated && s.in.Updating:
		s.announce(slices.DeleteFunc(ready, func(node string) bool { return s.member(node).Outdated }), "its primary is updated last")
	}
}

func (s *stepper) announce(candidates []string, why string) {
	if len(candidates) == 0 {
		return
	}
	s.db.Epoch++
	s.db.Successor = candidates[0]
	s.change(holdfast.DatabaseSwitchover, why, "switch %s over to node %s", s.subject(), s.member(candidates[0]).Name)
}

func (s *stepper) demote(why string) {
	s.enter(holdfast.DatabaseDemoting, why)
	s.change("", why, "shut down the primary of %s", s.subject())
}

// awaitDemotion lets the old primary send the rest of its log before the standbys are sealed, so that it need not rewind.
func (s *stepper) awaitDemotion() {
	primary := s.member(s.db.Primary)
	if s.reached(primary, holdfast.MemberDemoted) || s.failure(primary) != "" || s.due(s.db.Since.Add(demoteTimeout)) {
		s.enter(holdfast.DatabaseSealing, s.db.Reason)
		s.db.Replica = ""
		s.change("", s.db.Reason, "seal the members of %s", s.subject())
	}
}

func (s *stepper) seal(why string) {
	s.enter(holdfast.DatabaseSealing, why)
	s.db.Replica, s.db.Successor, s.db.FailedOver = "", "", s.in.Now
	s.change(holdfast.DatabaseFailover, why, "fail %s over", s.subject())
}

// elect promotes the most advanced sealed member, once that is known to lose no acknowledged commit.
func (s *stepper) elect() {
	db := s.db
	sealed := slices.DeleteFunc(slices.Clone(s.in.Members), func(m Member) bool { return !s.electable(m) })
	slices.SortStableFunc(sealed, s.preference)
	missing := slices.DeleteFunc(slices.Clone(db.Voters), func(node string) bool { return s.electable(s.member(node)) })
	expected := slices.ContainsFunc(missing, func(node string) bool { return s.member(node).canSeal() })
	switch {
	case db.Protected && len(missing) == 0 && len(sealed) > 0 && sealed[0].Status.Position.Compare(db.Floor) >= 0:
		s.promote(sealed[0], sealed, "it has all acknowledged commits")
	case s.electable(s.member(db.Primary)) && (!expected || s.due(db.Since.Add(sealPatience))):
		s.promote(sealed[0], sealed, "no member has a longer log")
	case db.Forced != "" && s.reached(s.member(db.Forced), holdfast.MemberSealed):
		s.promote(s.member(db.Forced), sealed, "forced by an operator; commits that it lacks are lost")
	case s.due(db.Since.Add(sealPatience)):
		s.explain(holdfast.DatabaseUnavailable, s.obstacle(missing))
	}
}

// electable reports whether m is sealed, with a log that can be compared with the others. A timeline that the record has not
// assigned comes from a promotion by hand, or from before a restore. Only after Reset may it be the current one.
func (s *stepper) electable(m Member) bool {
	return s.reached(m, holdfast.MemberSealed) && (m.Status.Position.Timeline <= s.db.Timeline || s.db.Primary == "" || s.db.SystemID == "")
}

// canSeal reports whether m can be expected to seal soon.
func (m Member) canSeal() bool {
	return m.Down == "" && m.Status.State != holdfast.MemberEmpty && m.Status.State != holdfast.MemberUnresponsive
}

// preference sorts sealed members, the one to promote first.
func (s *stepper) preference(a, b Member) int {
	drawbacks := func(m Member) (n int) {
		for _, has := range []bool{m.Stopping, m.Node != s.db.Successor, m.Leaving || m.Drained, m.Outdated, m.Node == s.db.Primary} {
			if n *= 2; has {
				n++
			}
		}
		return n
	}
	return cmp.Or(b.Status.Position.Compare(a.Status.Position), cmp.Compare(drawbacks(a), drawbacks(b)))
}

// obstacle explains why no member can be promoted safely. missing lists the voters that are not sealed.
func (s *stepper) obstacle(missing []string) string {
	reason := "no safe failover: waiting for the last primary"
	if s.db.Primary != "" {
		reason += " on node " + s.member(s.db.Primary).Name
	}
	if s.db.Protected && len(missing) > 0 {
		return reason + ", or for the standbys on " + s.names(missing) + ", which may have commits that no other member has"
	}
	return reason + ", which may have commits that no other member has"
}

// lastTimeline returns the highest timeline in use, given that of the member to promote. It ignores other members that claim to be
// implausibly far ahead.
func (s *stepper) lastTimeline(chosen uint32) uint32 {
	jump := uint32(1 << 24) // Reset adds that many in five years
	if s.db.Engine == holdfast.Postgres {
		jump = 10 * skippedTimelines // each costs a file
	}
	known := max(s.db.Timeline, chosen)
	last := known
	for _, m := range s.in.Members {
		if t := m.Status.Position.Timeline; t > last && t-known <= jump {
			last = t
		}
	}
	return last
}

func (s *stepper) promote(chosen Member, sealed []Member, why string) {
	db, at := s.db, chosen.Status.Position
	var sync []string // members that can follow without a rewind
	db.Timeline = s.lastTimeline(at.Timeline)
	if db.Primary == "" {
		db.Timeline += skippedTimelines
	}
	for _, m := range sealed {
		if p := m.Status.Position; m.Node != chosen.Node && p.Timeline == at.Timeline && p.Offset <= at.Offset {
			sync = union(sync, []string{m.Node})
		}
	}
	if len(sync) == 0 && db.Protected { // wait for any other member
		for _, m := range s.in.Members {
			if m.Node != chosen.Node {
				sync = union(sync, []string{m.Node})
			}
		}
	}
	s.enter(holdfast.DatabasePromoting, "node "+chosen.Name+" is being promoted, and waits for a standby")
	db.Timeline++
	db.Primary, db.Replica, db.Floor, db.Successor, db.Forced = chosen.Node, chosen.Replica, at, "", ""
	s.change(holdfast.DatabasePromoted, why+" (at "+db.Engine.Position(at)+")", "promote the member of %s on node %s", s.subject(), chosen.Name)
	if len(sync) == 0 && db.Protected {
		s.change(holdfast.DatabaseUnprotected, "it has no other member", "%s stores commits on one node only, and cannot fail over", s.subject())
	}
	db.Sync, db.Voters, db.Protected = sync, sync, len(sync) > 0
}

// union returns the sorted elements of a and b in a new slice.
func union(a, b []string) []string {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}
